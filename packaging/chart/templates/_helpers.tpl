{{/* `quorate pod` finds the other pods by these labels. */}}
{{- define "quorate.labels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "quorate.secret" -}}
{{ .Values.existingSecret | default .Release.Name }}
{{- end }}
