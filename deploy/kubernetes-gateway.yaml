# Two gateways that serve the exposed actors of kubernetes.yaml over HTTP. Point your Ingress at the Service `shop-api`.
apiVersion: v1
kind: Service
metadata:
  name: shop-api
spec:
  selector: {app: shop-gateway}
  ports:
    - {name: api, port: 80, targetPort: api, protocol: TCP}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-gateway
spec:
  # Gateways keep nothing, and do not count towards the cluster's majority. Scale them freely.
  replicas: 2
  selector:
    matchLabels: {app: shop-gateway}
  template:
    metadata:
      labels: {app: shop-gateway}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "7480"
        traffic.sidecar.istio.io/excludeInboundPorts: "7400"
        traffic.sidecar.istio.io/excludeOutboundPorts: "7400"
        config.linkerd.io/skip-inbound-ports: "7400"
        config.linkerd.io/skip-outbound-ports: "7400"
    spec:
      # Calls in progress get 30 s.
      terminationGracePeriodSeconds: 45
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: gateway
          image: shop:1
          # Write both functions: user_of identifies the user, and owns decides which actors that user may call.
          args: [gateway, shop, --dns, "shop-nodes:7400", --http, "0.0.0.0:8000",
            --authenticate, "shop:user_of", --authorize, "shop:owns"]
          env:
            - {name: RINGCAST_CLUSTER, value: shop}
            # Wait for the nodes, and never form a cluster.
            - {name: RINGCAST_BOOTSTRAP, value: join}
            - {name: RINGCAST_SECRET_FILE, value: /etc/ringcast/secret}
            - name: RINGCAST_ADVERTISE
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
          ports:
            - {name: api, containerPort: 8000, protocol: TCP}
            - {name: ringcast-tcp, containerPort: 7400, protocol: TCP}
            - {name: ringcast-udp, containerPort: 7400, protocol: UDP}
            - {name: http, containerPort: 7480, protocol: TCP}
          startupProbe:
            httpGet: {path: /livez, port: api}
            periodSeconds: 1
            failureThreshold: 120
          livenessProbe:
            httpGet: {path: /livez, port: api}
            periodSeconds: 10
            timeoutSeconds: 5
          # Ready while a node hosts the actors.
          readinessProbe:
            httpGet: {path: /readyz, port: api}
            periodSeconds: 2
          lifecycle:
            # A Service goes on sending requests for a moment after the removal.
            # From Kubernetes 1.30 on, `preStop: {sleep: {seconds: 5}}` does the same without a program in the image.
            preStop:
              exec:
                command: [sleep, "5"]
          resources:
            requests: {cpu: 250m, memory: 512Mi}
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: secret, mountPath: /etc/ringcast, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: secret
          secret:
            secretName: shop
            defaultMode: 0400
            items: [{key: secret, path: secret}]
        - {name: tmp, emptyDir: {}}
