# Use a namespace for this service alone. Whoever can create Certificates or pods in it,
# or read its Secrets, can act as a member or an administrator.
apiVersion: v1
kind: Namespace
metadata:
  name: ledger
  labels:
    pod-security.kubernetes.io/enforce: restricted
    pod-security.kubernetes.io/warn: restricted
