# For development on one node, as with kind or minikube, whose volumes have no CSI driver.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target:
      kind: StatefulSet
      name: ledger
    patch: |
      - op: remove
        path: /spec/template/spec/topologySpreadConstraints
      - op: remove
        path: /spec/template/spec/affinity
      - op: replace
        path: /spec/volumeClaimTemplates/0/spec/accessModes
        value: [ReadWriteOnce]
