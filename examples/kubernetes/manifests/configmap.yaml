# The members' environment; see kube.ApplyEnv. A change does not restart the pods.
# Each reads the new values at its next start.
apiVersion: v1
kind: ConfigMap
metadata:
  name: worker
  labels:
    app: worker
data:
  # These apply to the first start. Afterwards, `palisadectl recover` changes them.
  PALISADE_GROUPS: "4"
  # Members per group: 3, 5 or 7, or 0 for every member.
  PALISADE_REPLICAS: "0"
  PALISADE_MAX_TTL: 1m
