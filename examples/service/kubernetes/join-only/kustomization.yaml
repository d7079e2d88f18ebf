# For a cluster that has grown; see "Scale up" in ../../README.md. No member bootstraps
# a cluster, even if the first three have lost their volumes.
#
# The variable cannot go in the ConfigMap, because a client refuses to start with it.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target:
      kind: StatefulSet
      name: ledger
    patch: |
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value:
          name: PALISADE_JOIN
          value: "true"
