# Clients take locks through the StatefulSet's pods. They need no stable name or
# volume, so they can be scaled freely or autoscaled.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: worker-client
  labels:
    app: worker-client
spec:
  replicas: 5
  # The members' Service and PodDisruptionBudget must not select these pods.
  selector:
    matchLabels:
      app: worker-client
  template:
    metadata:
      labels:
        app: worker-client
    spec:
      # Must exceed -drain (20 s) plus the time that Close takes.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: worker
          image: registry.example/worker:1
          args:
            - -cluster=billing
            # The headless Service has one DNS record for each member.
            - -seeds=worker:7400
            - -http=:8080
            - -drain=20s
            - -tls=/tls
          ports:
            - name: http
              containerPort: 8080
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          # Fails in every pod while the members have no quorum.
          readinessProbe:
            httpGet:
              path: /readyz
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
              drop:
                - ALL
          volumeMounts:
            - name: tls
              mountPath: /tls
              readOnly: true
      volumes:
        # Contains ca.pem, client.pem and client.key. All pods share the certificate,
        # which has the URI SAN palisade://billing/client/worker. It cannot be used to
        # impersonate a member.
        - name: tls
          secret:
            secretName: worker-client-tls
            defaultMode: 0440
