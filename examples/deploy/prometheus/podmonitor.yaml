# Scrapes members and spares, ready or not. The alert rules need one job for each
# cluster, which a PodMonitor provides: its job is <namespace>/<name>.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: ledger
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: ledger
      app.kubernetes.io/component: member
  podMetricsEndpoints:
    - port: http
      path: /metrics
      interval: 30s
      relabelings:
        # Use the name that palisadectl shows. The default is the pod's IP address.
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_name]
          targetLabel: instance
