# Replicas that host the actors of the module `shop`, and share only a database: see docs/operations/production.md.
# Create the Secret first: see README.md. Use this file instead of kubernetes.yaml.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop
spec:
  # There is no `replicas`, because the autoscaler sets it.
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "7480"
        # No service mesh on this port: ringcast has its own TLS, and must see when a peer refuses connections.
        # With several workers in a pod, list a port for each.
        traffic.sidecar.istio.io/excludeInboundPorts: "7400"
        traffic.sidecar.istio.io/excludeOutboundPorts: "7400"
        config.linkerd.io/skip-inbound-ports: "7400"
        config.linkerd.io/skip-outbound-ports: "7400"
    spec:
      # Twice NodeConfig.drain_timeout.
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        # Lets this group read the secret.
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: shop}
      containers:
        - name: node
          image: shop:1
          # For the image of service.Containerfile, delete `args`, set DATABASE_URL below, and add a Service for port
          # 8000. For another web application with its own Node(), replace `args` by a `command` that starts its server.
          args: [up, shop]
          env:
            - {name: RINGCAST_CLUSTER, value: shop}
            - {name: RINGCAST_SPLIT_BRAIN, value: store}
            - {name: RINGCAST_LISTEN, value: "0.0.0.0:7400-7419"}
            - {name: RINGCAST_SECRET_FILE, value: /etc/ringcast/secret}
            # If this address is IPv6, the node listens on IPv6 too.
            - name: RINGCAST_ADVERTISE
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: RINGCAST_STORE
              valueFrom:
                secretKeyRef: {name: shop, key: store}
            # The application's own tables. Add this key to the Secret first.
            # - {name: DATABASE_URL, valueFrom: {secretKeyRef: {name: shop, key: database}}}
            # The probes' port, which both Containerfiles set. Any other image needs this line, and ringcast[http].
            # - {name: RINGCAST_HTTP, value: "0.0.0.0:7480"}
            # With this, a job that needs too much memory fails alone, instead of getting the pod killed. It fits the
            # limit below: see "What a node needs" in docs/operations/production.md.
            # - {name: RINGCAST_CONFIG, value: "job_workers=1,job_memory=150MiB"}
          ports:
            - {name: ringcast-tcp, containerPort: 7400, protocol: TCP}
            - {name: ringcast-udp, containerPort: 7400, protocol: UDP}
            - {name: http, containerPort: 7480, protocol: TCP}
          # /livez also answers while the store is away, so an outage of the database restarts no pod.
          startupProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 1
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
          lifecycle:
            # Needed only if the pod serves HTTP: a Service goes on sending requests for a moment after the removal.
            # From Kubernetes 1.30 on, `preStop: {sleep: {seconds: 5}}` does the same without a program in the image.
            preStop:
              exec:
                command: [sleep, "5"]
          # A node uses one core. There is no CPU limit, because throttling also delays failure detection.
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            # Without subPath, so that a changed secret reaches the running node.
            - {name: secret, mountPath: /etc/ringcast, readOnly: true}
            - {name: home, mountPath: /var/lib/ringcast}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: secret
          secret:
            secretName: shop
            # The default, 0644, is refused. With fsGroup this becomes 0440.
            defaultMode: 0400
            items: [{key: secret, path: secret}]
        - {name: home, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: shop
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: shop}
  minReplicas: 2
  # A node needs 2 connections to PostgreSQL, and uses up to 9. Add your own pools: a server allows 100 by default.
  maxReplicas: 8
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: 80}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop
spec:
  maxUnavailable: 1
  # While the database is unavailable, no replica is ready. Without this, their machines could then not be drained.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {app: shop}
