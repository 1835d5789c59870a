# docs/operate/kubernetes.md has recipes for these values. Helm checks their names and types against values.schema.json.

# The number of nodes. `kubectl apply` waits for no hook, so there the job of `removeNodes` must run first.
replicas: 3

# Before Helm or Argo CD removes pods, a job moves their data away, and fails if too few would stay for all copies. It needs a login.
# Turn this off only if the job cannot log in, and then run `slipring shrink` yourself.
removeNodes: true

# Stop all nodes at once. Their volumes stay.
stopped: false

image:
  # Empty: the image that was published with the chart. In a checkout, that is `slipring`, without a registry.
  repository: ""
  # Empty: the version of the chart for the published image, and `latest` for any other.
  # Write a tag such as "1.10" in quotes, or YAML reads it as the number 1.1.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of secrets, each as `name: NAME`.
  pullSecrets: []

# The secret with two keys. `token` lets the nodes join each other. `password` is the first password of the user `default`.
# After `slipring ca rotate`, the jobs of the chart also need the key `authority.pem`.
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
  # Without a profile, the cluster has 16 strong databases; quorum founds it with quorum buckets. It counts only at the first start.
  profile: ""

# For settings that name files, such as `limits` and `disk_key_file`: volumes and their mounts, as in a pod.
# The chart's jobs get them too. A volume at /tmp replaces the emptyDir that imports and restores use.
extraVolumes: []
extraVolumeMounts: []
# Further variables, as in a container, such as OTEL_EXPORTER_OTLP_HEADERS from a secret.
extraEnv: []

# Copies of a key are placed in different zones. Kubernetes 1.35 and later tell a pod its zone.
# auto: yes, except in an installed release whose pods have no zones. Its members would all count as one zone.
zoneFromKubernetes: auto

storage:
  size: 10Gi
  # Empty: the default class of the cluster.
  class: ""

# A schedule of backups. Without a target, the chart leaves the schedule of the cluster as it is.
backup:
  # s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX, or /backups together with `claim`.
  target: ""
  every: 1h
  # The number of full backups that stay. Empty: 2.
  keep: ""
  # Also keep all that restores any moment of this time, such as 30d.
  keepWithin: ""
  # An existing volume claim that all pods can write (ReadWriteMany). They mount it at /backups.
  claim: ""
  # A secret whose keys become variables of the nodes, such as AWS_ACCESS_KEY_ID.
  secret: ""
  # A secret whose key `key` encrypts the backups. Keep a copy outside of Kubernetes.
  keySecret: ""
  # Nodes with a disk key need `keySecret`, or this, for a target that protects the files itself.
  unencrypted: false

# With `stopped`, a job runs `slipring recover` on the volume of this pod. Without `lost`, it only shows the pod's state.
recover:
  pod: ""
  # The pods whose volumes are gone for good.
  lost: []

# Objects for the Prometheus Operator.
prometheus:
  podMonitor: false
  # A PrometheusRule with the alerts of Slipring. It needs the PodMonitor's label `job`, which is NAMESPACE/RELEASE.
  rules: false
  # The labels by which your Prometheus selects both objects.
  labels: {}
  # A secret with `username`, `password` and `authority.pem`; with `tls_client_ca` also `tls.crt` and `tls.key`.
  # Empty: RELEASE-prometheus.
  secret: ""

# An existing service account for the nodes, such as one with a role for S3.
serviceAccount: ""

# Memory limits of the node follow the limit here. If the memory of a pod is resized in place, its node restarts.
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
