{{- if not .Values.existingSecret }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    # The volumes stay too, and are useless without it.
    helm.sh/resource-policy: keep
# A tool that renders the chart without asking the cluster would otherwise replace the CA and the password.
immutable: true
data:
{{- with lookup "v1" "Secret" .Release.Namespace .Release.Name }}
  {{- toYaml .data | nindent 2 }}
{{- else }}
  {{- $ca := genCA (printf "Quorate authority %s" (randAlphaNum 8)) 3650 }}
  ca.crt: {{ b64enc $ca.Cert }}
  ca.key: {{ b64enc $ca.Key }}
  password: {{ randAlphaNum 32 | b64enc }}
  app-password: {{ randAlphaNum 32 | b64enc }}
  metrics-user: {{ b64enc "metrics" }}
  metrics-password: {{ randAlphaNum 32 | b64enc }}
{{- end }}
{{- end }}
