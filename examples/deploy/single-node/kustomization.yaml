# Lets the pods share a node, for a test cluster with fewer than three. The failure of that node
# stops all locks.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target:
      kind: StatefulSet|Deployment
      name: ledger|palisadectl
    patch: |
      - {op: remove, path: /spec/template/spec/topologySpreadConstraints/0/minDomains}
