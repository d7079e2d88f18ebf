# Evict one pod at a time to preserve the quorum. Keep this at 1 with more
# members, because a ready member may still be catching up.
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
