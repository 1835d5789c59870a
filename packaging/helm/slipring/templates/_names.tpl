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
dns://{{ $peers }}:{{ (include "slipring.node" . | fromJson).peer_port }}
{{- else if eq .Values.discovery "kubernetes" -}}
kubernetes://$(POD_NAMESPACE)/?selector=kubernetes.io/service-name={{ $peers }}
{{- else -}}
{{- fail "discovery must be dns or kubernetes" -}}
{{- end -}}
{{- end }}
