# Turns the StatefulSet into a Deployment without volumes. See "Choosing the storage" in
# ../README.md.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target:
      kind: StatefulSet
      name: ledger
    patch: |
      apiVersion: apps/v1
      kind: StatefulSet
      metadata:
        name: ledger
      spec:
        template:
          spec:
            containers:
              - name: service
                env:
                  - name: PALISADE_STORAGE
                    value: ephemeral
                  # Well below minReadySeconds. Suppose that a member exits ten seconds after
                  # SIGTERM, without a handover. The next pod is ready by then, so the rollout stops
                  # a second member 20 seconds later, whether or not the first has been replaced.
                  - name: PALISADE_REPLACE_AFTER
                    value: 10s
            volumes:
              - name: data
                emptyDir: {}
            # By default, the pod of a dead node is replaced only after five minutes, during which
            # a second failure would end all leases.
            tolerations:
              - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
              - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
  - target:
      kind: StatefulSet
      name: ledger
    options:
      allowKindChange: true
    patch: |
      - {op: replace, path: /kind, value: Deployment}
      - {op: remove, path: /spec/serviceName}
      - {op: remove, path: /spec/podManagementPolicy}
      - {op: remove, path: /spec/volumeClaimTemplates}
      # Replace one pod at a time. If two members stopped together, and the program exited without a
      # handover, most of the data would be gone. Stop no old pod before its successor has been
      # ready for minReadySeconds, or its vote could go to a release that dies early.
      - op: add
        path: /spec/strategy
        value:
          rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
      # Any pod of a Deployment can be a member, so the first constraint counts them all.
      - {op: remove, path: /spec/template/spec/topologySpreadConstraints/0/labelSelector/matchExpressions}
      - {op: remove, path: /spec/template/spec/topologySpreadConstraints/1}
      # Spread each release by itself. Otherwise the old pods would count, and two new ones could be
      # left on one node when the old ones have stopped.
      - op: add
        path: /spec/template/spec/topologySpreadConstraints/0/matchLabelKeys
        value: [pod-template-hash]
