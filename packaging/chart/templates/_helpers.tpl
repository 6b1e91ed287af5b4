{{/* `quorate pod` finds the other pods by these labels. */}}
{{- define "quorate.labels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "quorate.secret" -}}
{{ .Values.existingSecret | default .Release.Name }}
{{- end }}

{{/* The keys of node.toml. */}}
{{- define "quorate.settings" -}}
{{ .Values.settings }}
{{- with .Values.archive }}
{{- if .place }}
[archive]
place = {{ quote .place }}
{{- with .keepDays }}
keep_days = {{ . }}
{{- end }}
{{- with .endpoint }}
endpoint = {{ quote . }}
{{- end }}
{{- with .region }}
region = {{ quote . }}
{{- end }}
{{- if .encrypted }}
encryption_key = "/etc/quorate/archive/key"
{{- else if .noEncryption }}
no_encryption = true
{{- else if $.Release.IsInstall }}
{{- fail "an archive needs archive.encrypted=true, or archive.noEncryption=true" }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
