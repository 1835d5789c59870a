{{- /* Runs `slipring recover` on the volume of a stopped pod. */ -}}
{{- $recover := .Values.recover | default dict -}}
{{- $lost := splitList " " (join " " $recover.lost) | compact -}}
{{- /* Values outlast an upgrade. A later run with these names would give up the nodes that have replaced the lost ones. */ -}}
{{- if and (or $recover.pod $lost) (not .Values.stopped) -}}
  {{- fail "recover needs stopped=true; to start the nodes after a recovery, add --set recover.pod=,recover.lost=" -}}
{{- end -}}
{{- if and $lost (not $recover.pod) }}{{ fail "recover.lost needs recover.pod, the pod whose volume remains" }}{{ end -}}
{{- if $recover.pod -}}
{{- if gt (int (include "slipring.scale" . | fromJson).pods) 0 -}}
  {{- fail "recover needs stopped nodes; first upgrade with only stopped=true, and wait until the pods are gone" -}}
{{- end -}}
{{- $arguments := list "recover" -}}
{{- range $lost }}{{ $arguments = concat $arguments (list "--lost" .) }}{{ end }}
{{ include "slipring.job" (dict "root" . "name" "recover" "hooks" "post-upgrade" "arguments" $arguments "pod" $recover.pod) }}
{{- end }}
