apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "labels" . | nindent 4 }}
spec:
  selector: {{- include "labels" . | nindent 4 }}
  ports:
    - {name: postgres, port: 6432, targetPort: postgres}
    - {name: http, port: 9432, targetPort: http}
---
# The proxies find each other by this name, before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels: {{- include "labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "labels" . | nindent 4 }}
  ports:
    - {name: postgres, port: 6432, targetPort: postgres}
    {{- if .Values.cluster.enabled }}
    - {name: cluster-tcp, port: 7946, protocol: TCP}
    - {name: cluster-udp, port: 7946, protocol: UDP}
    {{- end }}
{{- with .Values.cloudnativepg.cluster }}
---
# One address for each PostgreSQL instance. The operator's own Services balance over the instances,
# so the proxy cannot use them. The proxy's health checks decide which instances are usable.
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-servers
  labels: {{- include "labels" $ | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    cnpg.io/cluster: {{ quote . }}
    cnpg.io/podRole: instance
  ports:
    - {name: postgres, port: 5432}
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ .Values.maxUnavailable }}
  selector:
    matchLabels: {{- include "labels" . | nindent 6 }}
