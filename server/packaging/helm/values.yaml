# The guide is server/docs/helm.md.

# The image, such as registry.example.com/quorate:v1.0.0-rc.3. `server/packaging/release` makes one.
image: ""
imagePullSecrets: []
# The name of the StatefulSet and of the Service for clients. Default: RELEASE-etcd. It cannot change.
name: ""
# The number of members, from 1 to 5. Change it only with `helm upgrade`.
replicas: 3
clusterDomain: cluster.local

persistence:
  size: 8Gi
  storageClass: ""

# Secrets with tls.crt, tls.key and ca.crt. Each needs a CA of its own. A certificate must be valid for servers and
# clients, and for *.NAME-headless.NAMESPACE.svc.cluster.local. That for clients also needs the name of the Service.
tls:
  clientSecret: ""
  peerSecret: ""

auth:
  # A Secret with root's password. The members turn authentication on before they serve clients.
  secret: ""
  key: password

networkPolicy:
  # The namespaces whose pods may connect as clients, beside that of the release. Without any, all namespaces may connect if
  # clients need a password or a certificate.
  clientNamespaces: []

archive:
  # Such as s3://bucket/cluster-1/archive.
  url: ""
  # A Secret with the variables of the object store, such as AWS_ACCESS_KEY_ID. A restore uses it too.
  credentialsSecret: ""
  # A Secret with archive.keys, which encrypts the archive. A restore uses it too.
  keySecret: ""

restore:
  # A snapshot or an archive. If no member has data, the cluster begins with it. It never replaces data.
  url: ""
  # Flags of `etcdutl snapshot restore`, such as --to-time=now.
  flags: []

# After the majority has lost its volumes: the pod that continues the cluster, such as shop-etcd-2.
survivor: ""

monitoring:
  # A PodMonitor for the Prometheus operator.
  podMonitor: false
  # The text of a PrometheusRule: --set-file monitoring.rules=server/packaging/monitoring/alerts.yml
  rules: ""
  # The labels by which Prometheus selects both.
  labels: {}

# Further settings of the members, such as ETCD_QUOTA_BACKEND_BYTES: "8589934592". Quote numbers, or use --set-string.
# They replace variables of the chart.
env: {}
# Further volumes of the members.
volumes: []
volumeMounts: []

# The user and the group of all pods. On OpenShift, set it to null: the namespace then chooses them.
user: 1001
serviceAccount:
  create: false
  # Default: `name` if the chart creates the account, or else the default account of the namespace.
  name: ""
  # Of the created account, such as a cloud role for the archive.
  annotations: {}
podLabels: {}
podAnnotations: {}
priorityClassName: ""
# Of the members. A memory limit also limits their caches and their open requests, each to a quarter of it.
resources:
  requests:
    cpu: 100m
    memory: 512Mi
nodeSelector: {}
tolerations: []
# Default: the members prefer different nodes.
affinity: {}
# Of the members. A constraint without a labelSelector gets theirs.
topologySpreadConstraints: []
