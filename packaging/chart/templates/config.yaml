apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "labels" . | nindent 4 }}
data:
  lsnproxy.yaml: |
    {{- include "config" . | nindent 4 }}
{{- if not .Values.monitor.secret }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "labels" . | nindent 4 }}
stringData:
  {{ .Values.monitor.secretKey }}: {{ required "set monitor.password, or monitor.secret" .Values.monitor.password | quote }}
{{- end }}
{{- if not (or .Values.httpToken.secret .Values.config.http_token_file) }}
{{- $installed := dig "data" "http-token" "" (lookup "v1" "Secret" .Release.Namespace (include "tokenSecret" .)) | b64dec }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "tokenSecret" . }}
  labels: {{- include "labels" . | nindent 4 }}
stringData:
  http-token: {{ .Values.config.http_token | default $installed | default (randAlphaNum 48) | quote }}
{{- end }}
{{- if and .Values.cluster.enabled (not .Values.cluster.secret) }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "clusterSecret" . }}
  labels: {{- include "labels" . | nindent 4 }}
stringData:
  {{- /* A generated key would change with each `helm template` and split the cluster. */}}
  cluster-key: {{ required "set cluster.key (openssl rand -base64 32), or cluster.secret" .Values.cluster.key | quote }}
{{- end }}
