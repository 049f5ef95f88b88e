# Three proxies that form a cluster and run failovers, behind one Service. Use this file instead of
# kubernetes.yaml. Fill in your servers, the monitoring password, the key and a token, then:
#
#   kubectl apply -f packaging/kubernetes-cluster.yaml
#
# Applications connect to lsnproxy:6432 with their own roles and passwords. After you change the
# ConfigMap or the Secret, run `kubectl rollout restart statefulset/lsnproxy`.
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
    # Remove this line if an operator or Patroni runs the failovers.
    failover: {mode: promote}
    # id, bind and key_file come from each pod's environment.
    cluster:
      voters: [lsnproxy-0, lsnproxy-1, lsnproxy-2]
      join: [lsnproxy-0.lsnproxy-peers:7946, lsnproxy-1.lsnproxy-peers:7946, lsnproxy-2.lsnproxy-peers:7946]
      data: /var/lib/lsnproxy
    # How long clients may take to finish their transactions when a pod stops.
    shutdown_grace: 60s
---
apiVersion: v1
kind: Secret
metadata:
  name: lsnproxy
stringData:
  monitor-password: change me
  # openssl rand -base64 32. The proxies do not start with this placeholder.
  cluster-key: change me
  # For commands such as `kubectl exec lsnproxy-0 -- lsnproxy reload`: openssl rand -hex 32.
  # While it is empty, no command is accepted. Probes, metrics and `lsnproxy status` need none.
  http-token: ""
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: lsnproxy
  labels: {app.kubernetes.io/name: lsnproxy}
spec:
  replicas: 3
  serviceName: lsnproxy-peers
  # The cluster bootstraps only when all voters run. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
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
            - name: LSNPROXY_CLUSTER_ID
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            # The brackets are needed for IPv6 and allowed for IPv4.
            - {name: LSNPROXY_CLUSTER_BIND, value: "[$(POD_IP)]:7946"}
            - {name: LSNPROXY_CLUSTER_KEY_FILE, value: /etc/lsnproxy-cluster/key}
          ports:
            - {name: postgres, containerPort: 6432}
            - {name: http, containerPort: 9432}
            - {name: cluster-tcp, containerPort: 7946, protocol: TCP}
            - {name: cluster-udp, containerPort: 7946, protocol: UDP}
          # A rollout must not stop the next voter before this pod has rejoined and has a write lease.
          # The limit is a day, because a restart does not help a pod that waits for the others.
          startupProbe:
            httpGet: {path: "/readyz?write", port: http}
            periodSeconds: 2
            failureThreshold: 43200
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
            - {name: data, mountPath: /var/lib/lsnproxy}
            - {name: cluster-key, mountPath: /etc/lsnproxy-cluster}
      volumes:
        - name: cluster-key
          secret:
            secretName: lsnproxy
            items: [{key: cluster-key, path: key}]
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
    - {name: cluster-tcp, port: 7946, protocol: TCP}
    - {name: cluster-udp, port: 7946, protocol: UDP}
