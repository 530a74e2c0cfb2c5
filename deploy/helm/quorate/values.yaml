# The default values of the Quorate chart.

image:
  # Build it with deploy/Dockerfile, and push it to your registry.
  repository: quorate
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The ids of the nodes. To grow the cluster, add ids that it has never had.
nodes: [1, 2, 3]
# The node on which `quorate cluster init` creates the cluster; all others join it. Set it to 0 once
# the cluster exists, so that this node too asks the others if it loses its volume.
founder: 1

# Any of Quorate's settings, by section; `quorate config dump` lists them.
#   oidc: { issuer: https://login.example.com, client_id: quorate, roles: ["engineers=reader"] }
# Quote text that has commas or looks like a number. A list replaces the default, so keep `admin` in
# `access.operators`.
settings: {}
# Further names or IP addresses under which clients reach the cluster, such as that of a load balancer.
hosts: []

storage:
  size: 20Gi
  # The default is the cluster's default class.
  className: ""

resources:
  requests: { cpu: 500m, memory: 1Gi }
  # The caches and buffers of a node follow this limit up to 1Gi. Above that, also give the node the
  # setting `limits.memory`.
  limits: { memory: 1Gi }

shutdown:
  # How long a node keeps serving after SIGTERM, while the Service drops its pod.
  drainSeconds: 5
  # How long it then waits for open requests.
  timeoutSeconds: 10

spread:
  # Whether two nodes may never share a host. Turn it off only for a test on a single host.
  oneNodePerHost: true
  # DoNotSchedule also fails if the hosts have no zones.
  whenZonesAreUneven: ScheduleAnyway

tls:
  # The trust domain in the certificates.
  domain: quorate
  certManager:
    # Without cert-manager, create the Secrets yourself.
    enabled: true
    # An issuer of your own, which must provide `ca.crt`. The default is a CA for this release alone.
    issuerRef: {}

backup:
  # Enables continuous backups, such as s3://backups/orders.
  url: ""
  # A Secret with environment variables for the bucket, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""

# While `from` is set, the chart runs no nodes. A Job restores the volume of the first one instead.
restore:
  # The `backup.url` of the old cluster.
  from: ""
  # A time or a log index. The default is the newest state.
  to: ""

serviceAccount:
  # For the identity with which the nodes reach the bucket, such as eks.amazonaws.com/role-arn.
  annotations: {}

service:
  type: ClusterIP
  annotations: {}

serviceMonitor:
  # Needs the Prometheus Operator.
  enabled: false
  labels: {}

# The PostgreSQL connector; see `quorate-postgres --help`.
connector:
  enabled: false
  # One works, and the others wait.
  replicas: 2
  # The Secret and its key with the URL of the database.
  database: { secretName: "", key: url }
  # The key in that Secret with the CA of the database's certificate, if it has a private one.
  databaseCaKey: ""
  # Further arguments of `quorate-postgres run`.
  args: []
  # Further volumes for the connector, and where to mount them.
  extraVolumes: []
  extraVolumeMounts: []
  resources:
    requests: { cpu: 100m, memory: 128Mi }
    limits: { memory: 512Mi }

# Clients that post to a URL, by name. Each runs `quorate task run` or `quorate watch` with its `args`,
# as the principal NAME. The keys of the Secret `secretName` are files in its working directory.
#   mail: { args: [order/send_mail, --url, "https://example.com/mail", --secret-file, secret], secretName: mail, replicas: 2 }
workers: {}
# Each has a small volume for its position.
#   audit: { args: [order, --url, "https://example.com/events"] }
watches: {}

# Further environment variables for the nodes and the restore.
env: []
# Further volumes for the nodes and the restore, such as a private CA or a share for backups.
#   - { name: ca, configMap: { name: company-ca } }
extraVolumes: []
#   - { name: ca, mountPath: /etc/quorate/ca, readOnly: true }
extraVolumeMounts: []

# These apply to all pods. Where the platform chooses the user, set the three ids to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 7480
  runAsGroup: 7480
  fsGroup: 7480
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
