{{- /*
Nodes leave the cluster before their pods go. If the cluster refuses, the hook fails, and Helm changes nothing.
The jobs must log in, which not every installation allows, so the operator can turn them off.
*/ -}}
{{- if eq (toString .Values.removeNodes) "true" -}}
{{- $replicas := int .Values.replicas -}}
{{- $scale := include "slipring.scale" . | fromJson -}}
{{- $isShrinking := and (gt $replicas 0) (gt (int $scale.members) $replicas) -}}
{{- if and $isShrinking (or .Values.stopped (eq (int $scale.pods) 0)) -}}
  {{- fail (printf "stopped nodes cannot hand over their data; first start them with stopped=false and replicas=%d, then lower replicas" (int $scale.members)) -}}
{{- end -}}
{{- $node := include "slipring.node" . | fromJson -}}
{{- $pattern := printf "%s-*.%s-peers.$(POD_NAMESPACE).svc:%s" .Release.Name .Release.Name $node.peer_port -}}
{{- if $node.advertise }}{{ $pattern = printf "%s-*" .Release.Name }}{{ end -}}
{{- $arguments := list "shrink" $pattern "--to" (toString $replicas) -}}
{{- if $isShrinking }}
{{ include "slipring.job" (dict "root" . "name" "shrink" "hooks" "pre-upgrade" "arguments" $arguments) }}
{{- end }}
{{- /*
A rollback to this revision may lower the number of pods too, and renders nothing anew. If no node answers then, and no
further pod exists, the job passes, so that a broken cluster can be rolled back.
*/ -}}
{{- if and $scale.isKnown (gt $replicas 0) (not .Values.stopped) }}
{{- $next := printf "%s-%d.%s-peers" .Release.Name $replicas .Release.Name }}
---
{{ include "slipring.job" (dict "root" . "name" "rollback" "hooks" "pre-rollback" "arguments" (concat $arguments (list "--unless-gone" $next))) }}
{{- end }}
{{- end }}
