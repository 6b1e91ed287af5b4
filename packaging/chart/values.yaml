# docs/operate/kubernetes.md tells how to use this chart.

# The number of nodes. Change it at any time: the store moves its data.
replicas: 3

image:
  repository: quorate
  # The default is the chart's version.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# "paxos" or "raft". It counts only when the cluster is founded.
engine: paxos

# Whether clients may connect without TLS. Set it only on a private network.
allowPlaintext: false

# Keys of node.toml for all nodes, as TOML. A change restarts the pods one at a time.
settings: ""

# A Secret of your own, with `password`, `app-password`, `ca.crt` and `ca.key`. Monitoring also needs `metrics-user`, which is
# "metrics", and `metrics-password`. Without one, the chart makes its own, and keeps it when it is uninstalled.
existingSecret: ""

# Copies every change to S3, so that any moment can be restored.
archive:
  # Such as s3://bucket/prefix. Without one, the chart starts no archive.
  place: ""
  # With 0, a new archive keeps 7 days, and a running one what it does.
  keepDays: 0
  # The default is Amazon's.
  endpoint: ""
  region: ""
  # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  existingSecret: ""
  # Whether to encrypt the archive with `encryption-key` of that Secret.
  encrypted: false
  # Without that, set this: whoever can read the bucket then sees all data.
  noEncryption: false

# Whether a pod reads its zone from its machine's label topology.kubernetes.io/zone. That needs a ClusterRole.
zones: true

# The longest time that a pod waits before it stops: for other nodes to return, or for its data to move away.
stopSeconds: 86400

storage:
  size: 10Gi
  className: ""

resources:
  requests: { cpu: 250m, memory: 512Mi }
  limits: { memory: 2Gi }

nodeSelector: {}
tolerations: []

monitoring:
  # Adds a ServiceMonitor and the alerts, for the Prometheus operator.
  enabled: false
  # The labels by which your Prometheus selects them.
  labels: {}
