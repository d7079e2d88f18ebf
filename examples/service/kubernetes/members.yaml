# Pod ledger-N is node N+1. For scaling and repairs, see ../README.md.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ledger
spec:
  # Change this number in the overlay, never with `kubectl scale` or an autoscaler. The
  # next apply would set it back, and stop members that the cluster still counts on.
  replicas: 3
  serviceName: ledger
  # OrderedReady would deadlock: no pod is ready until the first three run.
  podManagementPolicy: Parallel
  # Updates one pod at a time, and waits for it to be ready. A member is ready only
  # once its replicas vote and have caught up, even if it has lost its volume.
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app.kubernetes.io/component: member
  template:
    metadata:
      labels:
        app.kubernetes.io/component: member
    spec:
      # Must exceed the time for the leader to finish its write (10 s) and resign, plus
      # Config.MaxCloseDuration (34 s).
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: member
      # A volume keeps its pod in the zone where it first ran. So a pod waits for a
      # node in a third zone, rather than give one zone a majority for good.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              app.kubernetes.io/component: member
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # By default, each mount would make the private files of the member group-writable.
        fsGroupChangePolicy: OnRootMismatch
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
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
            - name: DATABASE_URL
              valueFrom:
                secretKeyRef:
                  name: ledger-database
                  key: url
            - name: PALISADE_SERVICE
              value: ledger.$(POD_NAMESPACE).svc:7400
            # DNS caches keep a restarted pod's old address for up to 30 s. The brackets
            # suit both IPv4 and IPv6.
            - name: PALISADE_ADVERTISE
              value: "[$(POD_IP)]:7400"
            # A subdirectory, because the volume's root may contain lost+found.
            - name: PALISADE_DIR
              value: /data/palisade
            # Empty unless Kubernetes copies this label from the node. The spread over
            # zones does not depend on it; see ../README.md.
            - name: PALISADE_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            # The default of 1 GiB would let clients exhaust the memory limit.
            - name: PALISADE_MAX_CLIENT_BYTES
              value: 256Mi
          ports:
            - name: palisade
              containerPort: 7400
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
          # Passes once the member has caught up, or after a minute without a quorum.
          readinessProbe:
            httpGet:
              path: /startedz
              port: http
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1
          resources:
            requests:
              cpu: 250m
              memory: 1Gi
            # No CPU limit: throttling delays renewals and elections.
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            # Without subPath, which would hide renewals.
            - name: tls
              mountPath: /tls
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: ledger-member-tls
            defaultMode: 0440
  # With an emptyDir, deleting two of three pods at once would lose the quorum for good.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOncePod]
        resources:
          requests:
            storage: 4Gi
---
# Gives each member a DNS name, such as ledger-0.ledger. The name "ledger" resolves to
# all members, and is the clients' endpoint.
apiVersion: v1
kind: Service
metadata:
  name: ledger
spec:
  clusterIP: None
  # Members must resolve each other before any of them can become ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/component: member
  ports:
    - name: palisade
      port: 7400
      targetPort: palisade
---
# A drain evicts a member only while all others are ready. Do not set
# unhealthyPodEvictionPolicy to AlwaysAllow: a member that has just restarted is unready,
# but may be needed for the quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ledger
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: member
