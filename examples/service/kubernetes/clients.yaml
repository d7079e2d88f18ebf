# Clients take locks through the members. They need no stable name and no volume.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ledger-client
spec:
  selector:
    matchLabels:
      app.kubernetes.io/component: client
  template:
    metadata:
      labels:
        app.kubernetes.io/component: client
    spec:
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/component: client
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
        - name: service
          image: ledger
          envFrom:
            - configMapRef:
                name: ledger
          env:
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: DATABASE_URL
              valueFrom:
                secretKeyRef:
                  name: ledger-database
                  key: url
            - name: PALISADE_ENDPOINTS
              value: ledger.$(POD_NAMESPACE).svc:7400
          ports:
            - name: http
              containerPort: 8080
          # Fails if an internal loop stalls for 30 s. Losing the quorum does not fail
          # it, because a restart would not help.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
          # Passes once the client has connected, or after a minute.
          readinessProbe:
            httpGet:
              path: /startedz
              port: http
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1
          resources:
            requests:
              cpu: 100m
              memory: 64Mi
            # No CPU limit: throttling delays renewals.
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
            secretName: ledger-client-tls
            defaultMode: 0440
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: ledger-client
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: Deployment
    name: ledger-client
  minReplicas: 2
  maxReplicas: 10
  metrics:
    - type: Resource
      resource:
        name: cpu
        target:
          type: Utilization
          averageUtilization: 80
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ledger-client
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/component: client
