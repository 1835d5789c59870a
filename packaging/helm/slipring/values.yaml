# The number of nodes. Before you lower it, remove the last node: `slipring remove NAME --wait`.
replicas: 3

# Build the image with packaging/container/Dockerfile, and push it to a registry that your cluster reaches.
image:
  repository: slipring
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

# Further settings of the nodes, by their names in `slipring config`, such as `log_format: json`.
settings: {}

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
