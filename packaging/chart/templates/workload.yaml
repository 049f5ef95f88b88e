{{- $scheme := ternary "HTTPS" "HTTP" (has (toString .Values.config.http_tls) (list "true" "on" "yes")) -}}
apiVersion: apps/v1
kind: {{ ternary "StatefulSet" "Deployment" .Values.cluster.enabled }}
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  {{- if .Values.cluster.enabled }}
  serviceName: {{ .Release.Name }}-peers
  # The cluster bootstraps only when all voters run. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.cluster.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote .Values.cluster.storage.size }}}
  {{- else }}
  # Start a new proxy and wait until it is ready before stopping an old one.
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  {{- end }}
  selector:
    matchLabels: {{- include "labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "labels" . | nindent 8 }}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9432"
        # A new configuration or password alters this checksum and so replaces the pods.
        checksum/config: {{ include "checksum" . | quote }}
    spec:
      terminationGracePeriodSeconds: {{ add .Values.drain.sleep .Values.drain.grace 10 }}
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
            matchLabels: {{- include "labels" . | nindent 14 }}
      containers:
        - name: lsnproxy
          image: {{ printf "%s:%s" .Values.image.repository .Values.image.tag | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [serve, --config, /etc/lsnproxy/lsnproxy.yaml]
          env:
            - name: LSNPROXY_MONITOR_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ include "secret" . }}, key: {{ .Values.monitor.secretKey }}}
            {{- if not .Values.config.http_token_file }}
            # Used by lsnproxy commands run with kubectl exec.
            - name: LSNPROXY_HTTP_TOKEN
              valueFrom:
                secretKeyRef: {name: {{ include "tokenSecret" . }}, key: http-token}
            {{- end }}
            {{- if .Values.cluster.enabled }}
            - name: LSNPROXY_CLUSTER_ID
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
            # The brackets are needed for IPv6 and allowed for IPv4.
            - {name: LSNPROXY_CLUSTER_BIND, value: "[$(POD_IP)]:7946"}
            {{- end }}
          ports:
            - {name: postgres, containerPort: 6432}
            - {name: http, containerPort: 9432}
            {{- if .Values.cluster.enabled }}
            - {name: cluster-tcp, containerPort: 7946, protocol: TCP}
            - {name: cluster-udp, containerPort: 7946, protocol: UDP}
          # A rollout must not stop the next voter before this pod has rejoined and has a write lease.
          # The limit is a day, because a restart does not help a pod that waits for the others.
          startupProbe:
            httpGet: {path: "/readyz?write", port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
            failureThreshold: 43200
            {{- end }}
          livenessProbe:
            httpGet: {path: /healthz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http, scheme: {{ $scheme }}}
            periodSeconds: 2
          lifecycle:
            preStop:
              sleep: {seconds: {{ .Values.drain.sleep }}}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/lsnproxy}
            {{- if not .Values.config.http_token_file }}
            - {name: http-token, mountPath: /etc/lsnproxy-http}
            {{- end }}
            {{- if .Values.cluster.enabled }}
            - {name: data, mountPath: /var/lib/lsnproxy}
            - {name: cluster-key, mountPath: /etc/lsnproxy-cluster}
            {{- end }}
            {{- if .Values.cloudnativepg.cluster }}
            - {name: servers-ca, mountPath: /etc/lsnproxy-servers}
            {{- end }}
            {{- with .Values.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: config
          configMap: {name: {{ .Release.Name }}}
        {{- if not .Values.config.http_token_file }}
        - name: http-token
          secret:
            secretName: {{ include "tokenSecret" . }}
            items: [{key: http-token, path: token}]
        {{- end }}
        {{- if .Values.cluster.enabled }}
        - name: cluster-key
          secret:
            secretName: {{ include "clusterSecret" . }}
            items: [{key: cluster-key, path: key}]
        {{- end }}
        {{- with .Values.cloudnativepg.cluster }}
        - name: servers-ca
          secret:
            secretName: {{ $.Values.cloudnativepg.caSecret | default (printf "%s-ca" .) }}
            # The Secret also holds the CA's private key, which the proxy must not get.
            items: [{key: ca.crt, path: ca.crt}]
        {{- end }}
        {{- with .Values.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
