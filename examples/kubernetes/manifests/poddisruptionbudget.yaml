# Evict one pod at a time to preserve the quorum. Keep this at 1 with five or seven
# replicas, so that each node catches up before the next one stops.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: worker
  labels:
    app: worker
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: worker
