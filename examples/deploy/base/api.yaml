# For your program's own requests. If it serves none, you can remove this file from
# kustomization.yaml.
#
# Callers must not use the headless Service "ledger", which also lists pods that are not ready.
apiVersion: v1
kind: Service
metadata:
  name: ledger-api
spec:
  selector:
    app.kubernetes.io/component: member
  ports:
    - name: http
      port: 80
      targetPort: api
---
# To admit the callers in another namespace, such as an ingress controller, run:
#
#     kubectl label namespace NAME ledger-api-client=true
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: ledger-api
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
        - namespaceSelector:
            matchLabels:
              ledger-api-client: "true"
      ports:
        - port: 8000
