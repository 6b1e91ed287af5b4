{{- if .Values.monitoring.enabled }}
{{- $secret := include "quorate.secret" . | quote }}
{{- $labels := merge (include "quorate.labels" . | fromYaml) .Values.monitoring.labels }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec:
  # The alerts expect the job "quorate".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "quorate.labels" . | nindent 6 }}
  endpoints:
    # Only the Service with all nodes has a port of this name.
    - port: clients
      scheme: https
      tlsConfig:
        serverName: {{ .Release.Name }}
        ca: { secret: { name: {{ $secret }}, key: ca.crt } }
      basicAuth:
        username: { name: {{ $secret }}, key: metrics-user }
        password: { name: {{ $secret }}, key: metrics-password }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{- toYaml $labels | nindent 4 }}
spec: {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
