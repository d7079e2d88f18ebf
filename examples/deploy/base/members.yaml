# Three of the pods are members, and any others are spares. See ../README.md.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ledger
spec:
  replicas: 3 # or more
  serviceName: ledger
  # By default, each pod would wait for the previous one, which waits for a quorum, and an undo
  # would not replace a pod that is unready.
  podManagementPolicy: Parallel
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
          # Do not count nodes that cannot run the pod, such as those of the control plane.
          nodeTaintsPolicy: Honor
          # While one of three nodes is drained, its pod stays Pending. Without this, the pod would
          # move to the node of another member and stay there, and the failure of that node would
          # stop all locks. For a test cluster, see the component single-node.
          minDomains: 3
          labelSelector:
            matchLabels:
              app.kubernetes.io/component: member
            # Count only the first PALISADE_SIZE pods, which are normally the members. While a node
            # is down, each other node accepts only one pod that counts. If all pods then restarted,
            # two spares could take those places, and leave the members Pending.
            matchExpressions:
              - {key: apps.kubernetes.io/pod-index, operator: In, values: ["0", "1", "2"]}
        # Spread any further pods if possible.
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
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
              value: persistent
            - name: PALISADE_SEEDS
              value: ledger:7400
            # Palisade chooses members in different zones, and warns if it cannot.
            - name: PALISADE_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
            # For the default client limits; see "Memory" in docs/reference/clusters.md. Add what your application needs.
            - name: GOMEMLIMIT
              value: 900MiB
            # Makes examples/service show its dashboard to kubectl port-forward. Remove it if the pod
            # gets a proxy, such as a sidecar, whose callers can look local too.
            - name: DASHBOARD_LOCAL
              value: "true"
          ports:
            - name: palisade
              containerPort: 7400
            - name: api # your program's own requests; see api.yaml
              containerPort: 8000
            - name: http # probes, metrics and the dashboard
              containerPort: 8080
          # Fails after a fatal error, or if an internal loop stalls for 30 s. Losing the
          # quorum does not fail it, because a restart would not help.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
          # Passes for good once the pod is a spare or has caught up as a member. It also passes if
          # the other pods are down, so that a fix can roll out, but not if this pod's own seeds or
          # certificate are wrong. Your program can add a condition, with observe.Options.Ready.
          readinessProbe:
            httpGet:
              path: /readyz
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
        - name: tls
          secret:
            secretName: ledger-member-tls
            defaultMode: 0440
  # Never restore one of these volumes from a snapshot.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 4Gi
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
# With three pods, a drain evicts one only while all others are ready. Do not set
# unhealthyPodEvictionPolicy to AlwaysAllow: a member that has just restarted is unready,
# but may be needed for the quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ledger
spec:
  # Kubernetes rounds this up, to the number of pods on one of three nodes. With a limit of 1, the
  # drain of a node with two pods would never end, because the first stays Pending.
  maxUnavailable: 33%
  selector:
    matchLabels:
      app.kubernetes.io/component: member
