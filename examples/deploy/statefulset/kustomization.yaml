# Turns the Deployment into a StatefulSet with volumes, which survives the loss of all pods.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target:
      kind: Deployment
      name: ledger
    options:
      allowKindChange: true
    patch: |
      - op: replace
        path: /kind
        value: StatefulSet
      - op: add
        path: /spec/serviceName
        value: ledger
      # By default, each pod would wait for the previous one, which waits for a quorum.
      - op: add
        path: /spec/podManagementPolicy
        value: Parallel
      - op: test
        path: /spec/template/spec/containers/0/env/2/name
        value: PALISADE_STORAGE
      - op: replace
        path: /spec/template/spec/containers/0/env/2/value
        value: persistent
      - op: remove
        path: /spec/template/spec/volumes/0
      - op: add
        path: /spec/volumeClaimTemplates
        value:
          - metadata:
              name: data
            spec:
              accessModes: [ReadWriteOnce]
              resources:
                requests:
                  storage: 4Gi
