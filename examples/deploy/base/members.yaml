# Three of the pods are members, and any others are spares. See ../README.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ledger
spec:
  replicas: 3 # or more
  # A new pod must run this long before the next old one stops, so that a release which
  # dies early does not get the members' votes.
  minReadySeconds: 30
  selector:
    matchLabels:
      app.kubernetes.io/component: member
  template:
    metadata:
      labels:
        app.kubernetes.io/component: member
    spec:
      # Limits the handover, so it must exceed the time that a new pod needs to start. Your
      # function must return meanwhile. Closing a stalled store takes 34 s more.
      terminationGracePeriodSeconds: 90
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          # Count neither a node that is being drained nor the pods of the previous version.
          nodeTaintsPolicy: Honor
          matchLabelKeys: [pod-template-hash]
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
            - name: DATABASE_URL
              valueFrom:
                secretKeyRef:
                  name: ledger-database
                  key: url
            # The cluster's name and the TLS files are in the ConfigMap.
            - name: PALISADE_DIR
              value: /data
            - name: PALISADE_STORAGE
              value: ephemeral
            - name: PALISADE_SEEDS
              value: ledger:7400
            # For the default client limits; see "Memory" in docs/clients.md. Add what your application needs.
            - name: GOMEMLIMIT
              value: 900MiB
          ports:
            - name: palisade
              containerPort: 7400
            - name: http
              containerPort: 8080
          # Fails after a fatal error, or if an internal loop stalls for 30 s. Losing the
          # quorum does not fail it, because a restart would not help.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
          # Passes for good once the pod is a spare or has caught up as a member, or after
          # a minute without a quorum. Do not use it as a startup probe.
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
              memory: 512Mi
            # No CPU limit: throttling delays renewals and elections.
            limits:
              memory: 2Gi # above GOMEMLIMIT, which is a soft limit and excludes socket buffers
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
        - name: data
          emptyDir: {}
        - name: tls
          secret:
            secretName: ledger-member-tls
            defaultMode: 0440
---
# The name "ledger" resolves to all pods. It is their seed, and the endpoint of any client.
apiVersion: v1
kind: Service
metadata:
  name: ledger
spec:
  clusterIP: None
  # The pods must find each other before any of them can become ready.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/component: member
  ports:
    - name: palisade
      port: 7400
      targetPort: palisade
---
# A drain evicts a pod only while all others are ready. Do not set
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
