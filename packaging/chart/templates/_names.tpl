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

{{- define "config" -}}
{{- if not .Values.nodes }}{{ fail "no servers configured; use --set 'nodes={HOST:PORT,...}'" }}{{ end }}
{{- $own := dict "nodes" .Values.nodes "listen" ":6432" "http" ":9432" "shutdown_grace" (printf "%vs" .Values.drain.grace) }}
{{- $monitor := merge (dict "user" .Values.monitor.user) (.Values.config.monitor | default dict) }}
{{- $token := dict "http_token_required" .Values.httpToken.required "http_token_file" (.Values.config.http_token_file | default "/etc/lsnproxy-http/token") }}
{{- toYaml (merge $own (dict "monitor" $monitor) $token (omit .Values.config "http_token")) }}
{{- end }}
