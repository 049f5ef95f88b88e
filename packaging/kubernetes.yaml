# Three proxies behind one Service. Fill in your servers, the monitoring password and a token,
# then:
#
#   kubectl apply -f packaging/kubernetes.yaml
#
# Applications connect to lsnproxy:6432 with their own roles and passwords. After you change
# the ConfigMap or the Secret, run `kubectl rollout restart deployment/lsnproxy`.
#
# These proxies form no cluster, so do not set failover.mode: promote here. Use
# kubernetes-cluster.yaml for that.
apiVersion: v1
kind: ConfigMap
metadata:
  name: lsnproxy
data:
  # configs/lsnproxy.yaml explains every key.
  lsnproxy.yaml: |
    nodes: [db-0.db:5432, db-1.db:5432, db-2.db:5432]
    listen: :6432
    http: :9432
    # A sidecar forwards remote requests from loopback, so require the token there too.
    http_token_required: true
    monitor: {user: lsnproxy}
    # The Service may send a cancel request to any pod, which forwards it to the others.
    cancel_peers: [lsnproxy-peers:6432]
    # How long clients may take to finish their transactions when a pod stops.
    shutdown_grace: 60s
---
apiVersion: v1
kind: Secret
metadata:
  name: lsnproxy
stringData:
  monitor-password: change me
  # For commands such as `kubectl exec deploy/lsnproxy -- lsnproxy reload`: openssl rand -hex 32.
  # While it is empty, no command is accepted. Probes, metrics and `lsnproxy status` need none.
  http-token: ""
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: lsnproxy
  labels: {app.kubernetes.io/name: lsnproxy}
spec:
  replicas: 3
  # Start a new proxy and wait until it is ready before stopping an old one.
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {app.kubernetes.io/name: lsnproxy}
  template:
    metadata:
      labels: {app.kubernetes.io/name: lsnproxy}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9432"
    spec:
      # Must exceed the preStop sleep plus shutdown_grace.
      terminationGracePeriodSeconds: 75
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: lsnproxy}
      containers:
        - name: lsnproxy
          image: lsnproxy
          imagePullPolicy: IfNotPresent
          args: [serve, --config, /etc/lsnproxy/lsnproxy.yaml]
          env:
            - name: LSNPROXY_MONITOR_PASSWORD
              valueFrom:
                secretKeyRef: {name: lsnproxy, key: monitor-password}
            # The proxy reads the token from the file, commands in the pod from the variable.
            - {name: LSNPROXY_HTTP_TOKEN_FILE, value: /etc/lsnproxy-http/token}
            - name: LSNPROXY_HTTP_TOKEN
              valueFrom:
                secretKeyRef: {name: lsnproxy, key: http-token}
          ports:
            - {name: postgres, containerPort: 6432}
            - {name: http, containerPort: 9432}
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
          lifecycle:
            # New clients keep arriving until every Kubernetes node has seen that the pod is terminating. The
            # sleep action needs Kubernetes 1.30.
            preStop:
              sleep: {seconds: 5}
          resources:
            requests: {cpu: 500m, memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/lsnproxy}
            - {name: http-token, mountPath: /etc/lsnproxy-http}
      volumes:
        - name: config
          configMap: {name: lsnproxy}
        - name: http-token
          secret:
            secretName: lsnproxy
            items: [{key: http-token, path: token}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: lsnproxy
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: lsnproxy}
---
apiVersion: v1
kind: Service
metadata:
  name: lsnproxy
spec:
  selector: {app.kubernetes.io/name: lsnproxy}
  ports:
    - {name: postgres, port: 6432, targetPort: postgres}
    - {name: http, port: 9432, targetPort: http}
---
# The proxies find each other by this name.
apiVersion: v1
kind: Service
metadata:
  name: lsnproxy-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: lsnproxy}
  ports:
    - {name: postgres, port: 6432, targetPort: postgres}
