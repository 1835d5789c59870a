{{- $node := include "slipring.node" . | fromJson -}}
# Nodes read this only at their first start. It is not in the pod template, so a new number restarts no node.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "slipring.labels" . | nindent 4 }}
data:
  expect: {{ .Values.replicas | quote }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "slipring.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-peers
  # A single node of many reaches no majority, so it would never become ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "slipring.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "slipring.labels" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- include "slipring.texts" . | nindent 8 }}
      {{- end }}
    spec:
      {{- if eq .Values.discovery "kubernetes" }}
      serviceAccountName: {{ .Release.Name }}
      {{- end }}
      automountServiceAccountToken: {{ eq .Values.discovery "kubernetes" }}
      # These links are variables, and some would have the names of settings.
      enableServiceLinks: false
      # The node waits in preStop, and then finishes the requests of its clients.
      terminationGracePeriodSeconds: 300
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- include "slipring.texts" . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "slipring.selector" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: slipring
          image: "{{ .Values.image.repository }}:{{ include "slipring.text" .Values.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: {{ include "slipring.arguments" . }}
          env: {{- include "slipring.variables" . | nindent 12 }}
          ports:
            - { name: redis, containerPort: {{ $node.redis_port }} }
            - { name: redis-cluster, containerPort: {{ $node.redis_cluster_port }} }
            - { name: http, containerPort: {{ $node.http_port }} }
            {{- with $node.sentinel_port }}
            - { name: sentinel, containerPort: {{ . }} }
            {{- end }}
            {{- with $node.s3_port }}
            - { name: s3, containerPort: {{ . }} }
            {{- end }}
            - { name: peer, containerPort: {{ $node.peer_port }} }
            - { name: gossip, containerPort: {{ $node.peer_port }}, protocol: UDP }
          # The first start waits for the other nodes, however long their images and volumes take.
          startupProbe:
            {{- include "slipring.probe" (dict "node" $node "path" "/healthz") | nindent 12 }}
            periodSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            {{- include "slipring.probe" (dict "node" $node "path" "/healthz") | nindent 12 }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            {{- include "slipring.probe" (dict "node" $node "path" "/readyz") | nindent 12 }}
            periodSeconds: 5
            timeoutSeconds: 5
          # Only one node stops at a time, and only while no partition lacks a copy. So a rolling update waits for each repair.
          lifecycle:
            preStop: { exec: { command: [slipring, ok-to-stop, --local, --reserve, --wait, --timeout, "240"] } }
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: {{ quote $node.data }} }
            - { name: secret, mountPath: /run/secrets/slipring, readOnly: true }
            {{- if .Values.tls.secret }}
            - { name: tls, mountPath: /run/secrets/tls, readOnly: true }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: secret
          secret: { secretName: {{ include "slipring.text" .Values.secret | quote }}, defaultMode: 0440 }
        {{- if .Values.tls.secret }}
        - name: tls
          secret: { secretName: {{ include "slipring.text" .Values.tls.secret | quote }}, defaultMode: 0440 }
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.class }}
        storageClassName: {{ include "slipring.text" . | quote }}
        {{- end }}
        resources: { requests: { storage: {{ include "slipring.text" .Values.storage.size | quote }} } }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "slipring.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "slipring.selector" . | nindent 6 }}
