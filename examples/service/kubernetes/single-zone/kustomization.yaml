# For a Kubernetes cluster with fewer than three zones. The members still need three nodes.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target:
      kind: StatefulSet
      name: ledger
    patch: |
      - op: remove
        path: /spec/template/spec/topologySpreadConstraints
