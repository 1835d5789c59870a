{{- $node := include "slipring.node" . | fromJson -}}
# For clients: any ready node.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "slipring.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- include "slipring.texts" . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "slipring.selector" . | nindent 4 }}
  ports:
    - { name: redis, port: {{ $node.redis_port }}, targetPort: redis }
    - { name: redis-cluster, port: {{ $node.redis_cluster_port }}, targetPort: redis-cluster }
    - { name: http, port: {{ $node.http_port }}, targetPort: http }
    {{- with $node.sentinel_port }}
    - { name: sentinel, port: {{ . }}, targetPort: sentinel }
    {{- end }}
    {{- with $node.s3_port }}
    - { name: s3, port: {{ . }}, targetPort: s3 }
    {{- end }}
{{- if not .Values.stopped }}
---
# For the nodes: a name for each, also before it is ready. Without this service, their stop hooks do not wait.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels: {{- include "slipring.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "slipring.selector" . | nindent 4 }}
  ports:
    - { name: peer, port: {{ $node.peer_port }}, targetPort: peer }
    - { name: gossip, port: {{ $node.peer_port }}, targetPort: gossip, protocol: UDP }
{{- end }}
