# Denies all other connections to these pods. The kubelet's probes and
# `kubectl port-forward` need no rule. Outgoing connections are not restricted, because
# the addresses of PostgreSQL and DNS differ between installations.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: ledger
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: ledger
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: ledger
      ports:
        - port: 7400
---
# This is a separate policy, so that an overlay can name another namespace for Prometheus.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: ledger-metrics
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: ledger
  policyTypes: [Ingress]
  ingress:
    - from:
        # An expression, because Kustomize adds the common labels to matchLabels.
        - podSelector:
            matchExpressions:
              - key: app.kubernetes.io/name
                operator: In
                values: [prometheus]
          namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - port: 8080
