# The members' environment; see kube.ApplyEnv. A change does not restart the pods.
# Each reads the new values at its next start.
apiVersion: v1
kind: ConfigMap
metadata:
  name: worker
  labels:
    app: worker
data:
  # Only a recovery can change these.
  PALISADE_GROUPS: "1"
  # Members per group: 3, 5 or 7, or 0 for every member.
  PALISADE_REPLICAS: "0"
  PALISADE_MAX_TTL: 1m
  PALISADE_EPOCH: "0"

  # Set only during a recovery: the old cluster ID, and node IDs such as "2,3".
  PALISADE_RECOVER_FROM: ""
  PALISADE_RECOVER_LOST: ""
