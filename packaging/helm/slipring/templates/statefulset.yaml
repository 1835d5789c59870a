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
      annotations: {{- toYaml . | nindent 8 }}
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
      nodeSelector: {{- toYaml . | nindent 8 }}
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
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [start, --token-file, /run/secrets/slipring/token]
          env:
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: SLIPRING_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: SLIPRING_ADVERTISE
              value: "$(SLIPRING_NAME).{{ .Release.Name }}-peers.$(POD_NAMESPACE).svc:7946"
            - name: SLIPRING_EXPECT
              valueFrom: { configMapKeyRef: { name: {{ .Release.Name }}, key: expect } }
            - name: SLIPRING_JOIN
              value: {{ include "slipring.join" . | quote }}
            - name: SLIPRING_DATA
              value: /data
            - name: SLIPRING_BIND
              value: {{ .Values.settings.bind | default "0.0.0.0" | quote }}
            # Clients use the names of the service. The node refuses unknown names, because web pages can invent them.
            - name: SLIPRING_HTTP_HOST
              value: "{{ .Release.Name }},{{ .Release.Name }}.$(POD_NAMESPACE),{{ .Release.Name }}.$(POD_NAMESPACE).svc,{{ .Release.Name }}.$(POD_NAMESPACE).svc.cluster.local"
            {{- if .Values.insecure }}
            - name: SLIPRING_INSECURE
              value: "true"
            {{- else }}
            - name: SLIPRING_INITIAL_PASSWORD_FILE
              value: /run/secrets/slipring/password
            # The login of client commands in this container.
            - name: SLIPRING_USER
              value: default
            - name: SLIPRING_PASSWORD_FILE
              value: /run/secrets/slipring/password
            {{- end }}
            {{- if .Values.tls.secret }}
            - name: SLIPRING_TLS_CERT
              value: /run/secrets/tls/tls.crt
            - name: SLIPRING_TLS_KEY
              value: /run/secrets/tls/tls.key
            # For client commands in this container.
            - name: SLIPRING_CA
              value: /run/secrets/tls/ca.crt
            - name: SLIPRING_NODE
              value: "https://$(SLIPRING_NAME).{{ .Release.Name }}-peers.$(POD_NAMESPACE).svc:7379"
            {{- else if not .Values.insecure }}
            {{- if .Values.settings.tls }}
            {{- fail "settings.tls needs a certificate; set tls.secret" }}
            {{- end }}
            - name: SLIPRING_TLS
              value: auto
            # For client commands in this container.
            - name: SLIPRING_CA
              value: /data/client-authority.pem
            - name: SLIPRING_NODE
              value: https://127.0.0.1:7379
            {{- end }}
            {{- if .Values.zoneFromKubernetes }}
            - name: SLIPRING_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            {{- end }}
            {{- range $name, $value := omit .Values.settings "bind" }}
            - name: SLIPRING_{{ upper $name }}
              value: {{ $value | toString | quote }}
            {{- end }}
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: redis-cluster, containerPort: 6479 }
            - { name: http, containerPort: 7379 }
            - { name: peer, containerPort: 7946 }
            - { name: gossip, containerPort: 7946, protocol: UDP }
          # The first start waits for the other nodes, however long their images and volumes take.
          startupProbe:
            httpGet: { path: /healthz, port: http, scheme: {{ include "slipring.scheme" . }} }
            periodSeconds: 2
            failureThreshold: 1800
          livenessProbe:
            httpGet: { path: /healthz, port: http, scheme: {{ include "slipring.scheme" . }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: {{ include "slipring.scheme" . }} }
            periodSeconds: 5
            timeoutSeconds: 5
          # Before a node stops, no partition may lack a copy. So a rolling update waits for the repair after each node.
          lifecycle:
            preStop: { exec: { command: [slipring, health, --whole, --within, "240"] } }
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: secret, mountPath: /run/secrets/slipring, readOnly: true }
            {{- if .Values.tls.secret }}
            - { name: tls, mountPath: /run/secrets/tls, readOnly: true }
            {{- end }}
      volumes:
        - name: secret
          secret: { secretName: {{ .Values.secret }}, defaultMode: 0440 }
        {{- if .Values.tls.secret }}
        - name: tls
          secret: { secretName: {{ .Values.tls.secret }}, defaultMode: 0440 }
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.class }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.storage.size }} } }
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
