{{- /* Objects for the Prometheus Operator. */ -}}
{{- $prometheus := .Values.prometheus | default dict -}}
{{- $node := include "slipring.node" . | fromJson -}}
{{- $job := printf "%s/%s" .Release.Namespace .Release.Name -}}
{{- $labels := merge dict (include "slipring.labels" . | fromYaml) ($prometheus.labels | default dict) -}}
{{- $secret := $prometheus.secret | default (printf "%s-prometheus" .Release.Name) | include "slipring.text" | quote -}}
{{- if $prometheus.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "slipring.texts" $labels | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "slipring.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      path: /metrics
      scheme: {{ lower $node.scheme }}
      {{- if eq $node.scheme "HTTPS" }}
      tlsConfig:
        # Prometheus connects to the address of a pod, which no certificate names.
        serverName: {{ .Release.Name }}
        ca: { secret: { name: {{ $secret }}, key: authority.pem } }
        {{- if $node.tls_client_ca }}
        cert: { secret: { name: {{ $secret }}, key: tls.crt } }
        keySecret: { name: {{ $secret }}, key: tls.key }
        {{- end }}
      {{- end }}
      {{- if not $node.isInsecure }}
      basicAuth:
        username: { name: {{ $secret }}, key: username }
        password: { name: {{ $secret }}, key: password }
      {{- end }}
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ quote $job }} }
        # The address changes with each restart.
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- end }}
{{- if $prometheus.rules }}
{{- /* Each series is limited to this release, or two releases would raise each other's alerts. */ -}}
{{- $rules := .Files.Get "files/alerts.yaml" | fromYaml -}}
{{- range $rules.groups }}{{ range .rules -}}
  {{- $expression := regexReplaceAll `\b(slipring_\w+)([^\w{]|$)` .expr "${1}{}${2}" -}}
  {{- $expression = regexReplaceAll `\b(slipring_\w+)\{` $expression `${1}{job="slipring",` | replace ",}" "}" -}}
  {{- $_ := set . "expr" (replace `job="slipring"` (printf "job=%q" $job) $expression) -}}
{{- end }}{{ end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "slipring.texts" $labels | nindent 4 }}
spec: {{- toYaml $rules | nindent 2 }}
{{- end }}
