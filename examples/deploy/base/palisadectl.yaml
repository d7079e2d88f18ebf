# Idle pods with the administrator's certificate. They run whatever the state of the
# members and the database:
#
#     kubectl -n ledger exec -it deploy/palisadectl -- palisadectl status
apiVersion: apps/v1
kind: Deployment
metadata:
  name: palisadectl
spec:
  # On different nodes, so that one is left when a node dies. kubectl chooses a pod that is ready.
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/component: admin
  template:
    metadata:
      labels:
        app.kubernetes.io/component: admin
    spec:
      # As process 1, sleep ignores SIGTERM.
      terminationGracePeriodSeconds: 1
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          minDomains: 2
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels:
              app.kubernetes.io/component: admin
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: palisadectl
          image: ledger
          command: [sleep, infinity]
          envFrom:
            - configMapRef:
                name: ledger
          env:
            - name: PALISADE_ENDPOINTS
              value: ledger:7400
          resources:
            requests:
              cpu: 10m
              memory: 16Mi
            limits:
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            # Without subPath, which would hide renewals.
            - name: tls
              mountPath: /tls
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: ledger-admin-tls
            defaultMode: 0440
