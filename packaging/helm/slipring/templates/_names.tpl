{{- define "slipring.selector" -}}
app.kubernetes.io/name: slipring
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "slipring.labels" -}}
{{ include "slipring.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- /* The source of addresses for --join. */ -}}
{{- define "slipring.join" -}}
{{- $peers := printf "%s-peers" .Release.Name -}}
{{- if eq .Values.discovery "dns" -}}
dns://{{ $peers }}:7946
{{- else if eq .Values.discovery "kubernetes" -}}
kubernetes://$(POD_NAMESPACE)/?selector=kubernetes.io/service-name={{ $peers }}
{{- else -}}
{{- fail "discovery must be dns or kubernetes" -}}
{{- end -}}
{{- end }}

{{- define "slipring.scheme" -}}
{{ if or .Values.tls.secret (not .Values.insecure) }}HTTPS{{ else }}HTTP{{ end }}
{{- end }}
