{{- define "labels" -}}
app.kubernetes.io/name: lsnproxy
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "secret" -}}
{{ .Values.monitor.secret | default .Release.Name }}
{{- end }}

{{- define "tokenSecret" -}}
{{ .Values.httpToken.secret | default (printf "%s-http" .Release.Name) }}
{{- end }}

{{- define "clusterSecret" -}}
{{ .Values.cluster.secret | default (printf "%s-cluster" .Release.Name) }}
{{- end }}
