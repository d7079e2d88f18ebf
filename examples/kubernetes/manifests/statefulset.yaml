# Each member needs a stable name and volume. To add workers, scale the clients in
# deployment.yaml. To add, remove or replace members, see ../README.md.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: worker
  labels:
    app: worker
spec:
  serviceName: worker
  # Must match -initial at bootstrap. Run `palisadectl member add` after raising it,
  # and `palisadectl member remove` before lowering it. Never autoscale it.
  replicas: 3
  # OrderedReady would deadlock: no pod is ready until a quorum runs.
  podManagementPolicy: Parallel
  # Update one pod at a time, waiting for each to become ready. A member is ready
  # only once its replicas vote and have caught up, even if it has lost its volume.
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      app: worker
  template:
    metadata:
      labels:
        app: worker
    spec:
      # Must exceed -drain (20 s) plus Config.MaxCloseDuration (34 s for this
      # program). If you add a preStop hook, add its duration too.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      # Run each pod on a different host, so that one host failure cannot break the
      # quorum. On a single-host cluster such as kind, use
      # preferredDuringSchedulingIgnoredDuringExecution instead.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app: worker
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: worker
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: worker
          # Build the binary with: CGO_ENABLED=0 go build ./examples/kubernetes
          image: registry.example/worker:1
          args:
            - -dir=/data/node
            - -cluster=billing
            - -service=worker
            - -initial=3
            - -port=7400
            - -http=:8080
            - -drain=20s
            - -tls=/tls
          env:
            # The variable is empty, and the member has no zone, unless the cluster
            # copies this label from nodes to pods (PodTopologyLabelsAdmission).
            - name: PALISADE_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
          envFrom:
            - configMapRef:
                name: worker
          ports:
            - name: raft
              containerPort: 7400
            - name: http
              containerPort: 8080
          # Allow up to 2 minutes to load the data directory.
          startupProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 2
            failureThreshold: 60
          # Fails if an internal loop stalls for 30 s. Losing the quorum does not
          # fail it, because a restart would not help.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          # Fails in every pod while there is no quorum.
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1
          # A node with 8 groups and few leases uses about 40 MiB.
          resources:
            requests:
              cpu: 250m
              memory: 128Mi
            # No CPU limit: throttling delays renewals and elections.
            limits:
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop:
                - ALL
          volumeMounts:
            - name: data
              mountPath: /data
            - name: tls
              mountPath: /tls
              readOnly: true
      volumes:
        # Contains ca.pem, member.pem and member.key. All pods share the certificate,
        # whose URI SAN is palisade://billing/member. A compromised pod can therefore
        # impersonate any node, and the certificate cannot be withdrawn from one pod.
        - name: tls
          secret:
            secretName: worker-tls
            # Readable only by the owner and fsGroup.
            defaultMode: 0440
  # Each node needs its own persistent volume. With an emptyDir, two of three
  # pods that are deleted at once would cost the quorum. If the volume
  # can be reattached while the old host still runs, wait twice the longest TTL in
  # use before forcing the pod onto another host.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        # Requires CSI driver support. Stable since Kubernetes 1.29.
        accessModes:
          - ReadWriteOncePod
        resources:
          requests:
            storage: 4Gi
