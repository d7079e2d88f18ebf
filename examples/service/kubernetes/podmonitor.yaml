# Scrapes members and clients, ready or not. The alert rules need one job for each
# cluster, which a PodMonitor provides: its job is <namespace>/<name>.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: ledger
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: ledger
    matchExpressions:
      - key: app.kubernetes.io/component
        operator: In
        values: [member, client]
  podMetricsEndpoints:
    - port: http
      path: /metrics
      interval: 30s
      relabelings:
        # The default is the pod's IP address, which changes when the pod is replaced.
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
