apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  # Start a new proxy and wait until it is ready before stopping an old one.
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {{- include "labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "labels" . | nindent 8 }}
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9432"
        # A configuration change alters this checksum and so replaces the pods.
        checksum/config: {{ print (include "config" .) .Values.config.http_token | sha256sum }}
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
                secretKeyRef: {name: {{ include "secret" . }}, key: monitor-password}
            {{- if not .Values.config.http_token_file }}
            # Used by lsnproxy commands run with kubectl exec.
            - name: LSNPROXY_HTTP_TOKEN
              valueFrom:
                secretKeyRef: {name: {{ include "tokenSecret" . }}, key: http-token}
            {{- end }}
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
        {{- with .Values.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
