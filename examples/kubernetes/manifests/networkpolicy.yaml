# Restricts the members' port to members and clients. The members' egress allows only
# peers and DNS; add the destinations that your application needs.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: worker
  labels:
    app: worker
spec:
  podSelector:
    matchLabels:
      app: worker
  policyTypes:
    - Ingress
    - Egress
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app: worker
        - podSelector:
            matchLabels:
              app: worker-client
        - podSelector:
            matchLabels:
              app: palisadectl
      ports:
        - protocol: TCP
          port: 7400
    # Kubelet probes. Their source address depends on the network plugin, and the
    # responses contain no secrets.
    - ports:
        - protocol: TCP
          port: 8080
  egress:
    - to:
        - podSelector:
            matchLabels:
              app: worker
      ports:
        - protocol: TCP
          port: 7400
    - to:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: kube-system
          podSelector:
            matchLabels:
              k8s-app: kube-dns
      ports:
        - protocol: UDP
          port: 53
        - protocol: TCP
          port: 53
