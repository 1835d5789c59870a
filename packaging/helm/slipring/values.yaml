# The number of nodes. Before you lower it, remove the last node: `slipring remove NAME --wait`.
replicas: 3

# Build the image with packaging/container/Dockerfile, and push it to a registry that your cluster reaches.
image:
  repository: slipring
  # Write a tag such as "1.10" in quotes, or YAML reads it as the number 1.1.
  tag: latest
  pullPolicy: IfNotPresent
  # Names of secrets, each as `name: NAME`.
  pullSecrets: []

# The secret with two keys. `token` lets the nodes join each other. `password` is the first password of the user `default`.
secret: slipring

tls:
  # A secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. The certificate must
  # name *.RELEASE-peers.NAMESPACE.svc, and the service for clients. Empty: Slipring issues the certificates.
  secret: ""

# Accept clients without a password and, if tls.secret is empty, without TLS. This removes no existing password.
insecure: false

# The source with which nodes find each other: dns, or kubernetes (its API; the chart then adds the permissions).
discovery: dns

# A pod that has lost its volume takes the place of its former node, unless that could cost data. It joins with the token
# in the secret, so put a new token there after `slipring ca rotate`.
replaceSelf: true

# Further settings of the nodes, by their names in `slipring config`, such as `log_format: json`.
# A setting replaces that of the chart, but `join` and `http_host` add to it. Services and probes follow the ports.
settings:
  # redis founds the cluster with 16 strong databases, in place of a Redis server. It counts only at the first start.
  profile: ""

# For settings that name files, such as `limits` and `disk_key_file`: volumes and their mounts, as in a pod.
extraVolumes: []
extraVolumeMounts: []
# Further variables, as in a container, such as OTEL_EXPORTER_OTLP_HEADERS from a secret.
extraEnv: []

# Copies of a key are placed in different zones. Kubernetes 1.35 and later tell a pod its zone.
zoneFromKubernetes: false

storage:
  size: 10Gi
  # Empty: the default class of the cluster.
  class: ""

# Memory limits of the node follow the limit here.
resources:
  requests: { cpu: 250m, memory: 2Gi }
  limits: { memory: 2Gi }

networkPolicy:
  enabled: true
  # Further clients, as sources of a NetworkPolicy. All pods of the same namespace are clients.
  clients: []

service:
  type: ClusterIP
  annotations: {}

nodeSelector: {}
tolerations: []
podAnnotations: {}
