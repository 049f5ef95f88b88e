{{- /* config renders lsnproxy.yaml. */}}
{{- define "config" -}}
{{- $config := deepCopy (omit .Values.config "http_token") }}
{{- include "restoreOff" $config }}
{{- $own := dict "nodes" .Values.nodes "listen" ":6432" "http" ":9432" "shutdown_grace" (printf "%vs" .Values.drain.grace) }}
{{- $_ := set $own "monitor" (dict "user" .Values.monitor.user) }}
{{- $_ = set $own "http_token_required" .Values.httpToken.required }}
{{- $_ = set $own "http_token_file" (.Values.config.http_token_file | default "/etc/lsnproxy-http/token") }}
{{- $defaults := dict }}
{{- if .Values.cloudnativepg.cluster }}
  {{- if .Values.nodes }}{{ fail "set either nodes or cloudnativepg.cluster, not both" }}{{ end }}
  {{- $_ = set $own "nodes" (list (printf "%s-servers.%s.svc:5432" .Release.Name .Release.Namespace)) }}
  {{- $_ = set $defaults "servers" (dict "tls" "verify-full" "ca_file" "/etc/lsnproxy-servers/ca.crt" "server_name" (printf "%s-r" .Values.cloudnativepg.cluster)) }}
  {{- $_ = set $defaults "dns" (dict "refresh" "2s") }}
{{- else if not .Values.nodes }}
  {{- fail "no servers configured; use --set 'nodes={HOST:PORT,...}'" }}
{{- end }}
{{- /* The proxy ignores the case of keys, so the test does too. */}}
{{- if contains `"mode":"promote"` (toJson $config | lower) }}
  {{- if .Values.cloudnativepg.cluster }}{{ fail "failover.mode promote cannot be used with CloudNativePG, whose operator runs the failovers" }}{{ end }}
  {{- if not .Values.cluster.enabled }}{{ fail "failover.mode promote needs cluster.enabled=true; otherwise each pod would run failovers on its own" }}{{ end }}
{{- end }}
{{- if .Values.cluster.enabled }}
  {{- $_ = set $own "cluster" (include "clusterSection" . | fromYaml) }}
{{- else if not (dig "cluster" "bind" "" $config) }}
  {{- $_ = set $defaults "cancel_peers" (list (printf "%s-peers.%s.svc:6432" .Release.Name .Release.Namespace)) }}
{{- end }}
{{- toYaml (merge $own $config $defaults) }}
{{- end }}

{{- /*
clusterSection renders the keys that all pods share. cluster.id and cluster.bind come from each
pod's environment. The section does not depend on replicas, so scaling restarts no pod.
*/}}
{{- define "clusterSection" -}}
{{- $voters := int .Values.cluster.voters }}
{{- if or (lt $voters 1) (gt $voters (int .Values.replicas)) }}{{ fail "cluster.voters must be between 1 and replicas" }}{{ end -}}
data: /var/lib/lsnproxy
key_file: /etc/lsnproxy-cluster/key
voters:
{{- range until $voters }}
  - {{ $.Release.Name }}-{{ . }}
{{- end }}
join:
{{- range until $voters }}
  - {{ $.Release.Name }}-{{ . }}.{{ $.Release.Name }}-peers.{{ $.Release.Namespace }}.svc:7946
{{- end }}
{{- end }}

{{- /*
restoreOff replaces false by "off" in a section and its subsections. Helm reads an unquoted off as
false, which keys such as tls.mode reject. Boolean keys accept "off" too.
*/}}
{{- define "restoreOff" -}}
{{- range $key, $value := . }}
  {{- if kindIs "map" $value }}{{ include "restoreOff" $value }}
  {{- else if and (kindIs "bool" $value) (not $value) }}{{ $_ := set $ $key "off" }}
  {{- end }}
{{- end }}
{{- end }}

{{- /*
checksum changes with the configuration and with the secrets that a pod reads at its start. Helm
can read an existing Secret only during an install or upgrade, not in `helm template`.
*/}}
{{- define "checksum" -}}
{{- $parts := list (include "config" .) .Values.config.http_token .Values.monitor.password .Values.cluster.key }}
{{- range $key, $secret := dict .Values.monitor.secretKey .Values.monitor.secret "http-token" .Values.httpToken.secret "cluster-key" .Values.cluster.secret }}
  {{- if $secret }}{{ $parts = append $parts (dig "data" $key "" (lookup "v1" "Secret" $.Release.Namespace $secret)) }}{{ end }}
{{- end }}
{{- toJson $parts | sha256sum }}
{{- end }}
