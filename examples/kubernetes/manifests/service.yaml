# Headless Service that provides the DNS names worker-0.worker, worker-1.worker, and
# so on. The name "worker" resolves to all members, and is the clients' seed.
apiVersion: v1
kind: Service
metadata:
  name: worker
  labels:
    app: worker
spec:
  clusterIP: None
  # Nodes must resolve each other before any of them can become ready.
  publishNotReadyAddresses: true
  selector:
    app: worker
  ports:
    - name: raft
      port: 7400
      targetPort: raft
