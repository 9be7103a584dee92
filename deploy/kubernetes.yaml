# Three nodes that host the actors of the module `shop`. Create the Secret first: see README.md.
apiVersion: v1
kind: Service
metadata:
  name: shop-nodes
spec:
  # Headless: the name resolves to the addresses of all pods.
  clusterIP: None
  # Nodes must find each other before they can be ready.
  publishNotReadyAddresses: true
  selector: {app: shop}
  ports:
    - {name: ringcast-tcp, port: 7400, protocol: TCP}
    - {name: ringcast-udp, port: 7400, protocol: UDP}
    - {name: http, port: 7480, protocol: TCP}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: shop
spec:
  serviceName: shop-nodes
  replicas: 3
  # The first pod is not ready until a second one runs. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Lets DNS learn of a new pod before the next one stops.
  minReadySeconds: 5
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "7480"
        # No service mesh on this port: ringcast has its own TLS, and must see when a peer refuses connections.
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
        # Lets this group read the secret and write to the data volume.
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # The cluster stops if a machine with two of the three pods fails. In production, use DoNotSchedule.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: shop}
      containers:
        - name: node
          image: shop:1
          args: [up, shop, --dns, "shop-nodes:7400"]
          env:
            - {name: RINGCAST_CLUSTER, value: shop}
            # The cluster first forms when more than half of this number have met, so it cannot form twice.
            - {name: RINGCAST_EXPECT, value: "3"}
            - {name: RINGCAST_DATA_DIR, value: /var/lib/ringcast/node}
            - {name: RINGCAST_SECRET_FILE, value: /etc/ringcast/secret}
            # If this address is IPv6, the node listens on IPv6 too.
            - name: RINGCAST_ADVERTISE
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            - name: RINGCAST_STORE
              valueFrom:
                secretKeyRef: {name: shop, key: store}
            # The probes' port, which both Containerfiles set. Any other image needs this line, and ringcast[http].
            # - {name: RINGCAST_HTTP, value: "0.0.0.0:7480"}
            # With this, a job that needs too much memory fails alone, instead of getting the pod killed. It fits the
            # limit below: see "What a node needs" in docs/operations/production.md.
            # - {name: RINGCAST_CONFIG, value: "job_workers=1,job_memory=150MiB"}
          ports:
            - {name: ringcast-tcp, containerPort: 7400, protocol: TCP}
            - {name: ringcast-udp, containerPort: 7400, protocol: UDP}
            - {name: http, containerPort: 7480, protocol: TCP}
          # /livez also answers while the node waits for its peers, and while a handler blocks the event loop.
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
            - {name: data, mountPath: /var/lib/ringcast}
            # Without subPath, so that a changed secret reaches the running node.
            - {name: secret, mountPath: /etc/ringcast, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: secret
          secret:
            secretName: shop
            # The default, 0644, is refused. With fsGroup this becomes 0440.
            defaultMode: 0400
            items: [{key: secret, path: secret}]
        - {name: tmp, emptyDir: {}}
  # Holds the node's id and votes. Actors' state is in the store.
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: shop}
