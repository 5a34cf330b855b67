# Every value of the chart, with its default. docs/kubernetes.md has examples.

# Number of brokers: 1, or at least 3. With three zones, use a multiple of 3. Default: 3 for a new release. An upgrade keeps the current number.
replicaCount: null
# Number of voters: 3, 5 or 7, if there are enough brokers. The cluster chooses the voters. A majority of them must be running.
voterCount: 3
# When you lower replicaCount, replicas are first moved off the brokers that are being removed.
resizing:
  balance: true  # rebalance replicas when replicaCount changes, and raise topics to three replicas when growing from a single broker
  waitSeconds: 120  # how long Helm waits for replicas to move to new brokers; rebalancing then continues in the background
# Upgrade even if that would lose the voter majority, make a partition unavailable, or prevent a broker from starting.
forceUpgrade: false
# Confirms one upgrade that drops a protection or deletes records. The error message of the refused upgrade shows the value to set.
confirmUpgrade: ""
# Stops all brokers, and mounts each volume in a pod without a broker: deploy/FULLNAME-maintenance-N.
maintenance:
  enabled: false
  confirm: ""  # needed only after an upgrade failed to end maintenance mode; the error message shows the value to set

# Build an image from docker/Dockerfile and push it to a registry that the nodes can reach. The package of a tagged release
# uses that release's image while registry, repository and global.imageRegistry have their defaults.
image:
  registry: ""
  repository: kbroker
  tag: ""  # default: the chart's appVersion
  digest: ""  # sha256:...; overrides the tag
  pullPolicy: IfNotPresent
  pullSecrets: []  # names of secrets

nameOverride: ""
fullnameOverride: ""
clusterDomain: cluster.local
commonLabels: {}
commonAnnotations: {}  # added to all objects, but not to their pods

# Broker options (see docs/configuration.md), such as `log.retention.hours: 24`. Quote numbers above 2^53.
overrideConfiguration: {}

# Continuous backup (see docs/backup.md). With gs://, s3:// or az://, the brokers need the `full` image, so -full is appended to
# the image tag. If you set image.digest, it must refer to the `full` image. For a cloud identity, see serviceAccount.annotations.
# On AKS, also add `azure.workload.identity/use: "true"` to podLabels.
# The bucket is also used for tiered storage (a preview): a topic with remote.storage.enable=true keeps its old records only in the bucket.
# Turn on soft delete or versioning first, and make sure that no lifecycle rule deletes live objects.
bucket:
  url: ""  # such as gs://BUCKET/PREFIX; a prefix that no other cluster has used
  # A new release on empty volumes restores the backup at this URL. You can leave it set. If all volumes are lost again and
  # `url` contains restore points, the pods restore nothing, and log the values to set to restore from `url`.
  # Tiered records are read from here until they are copied to `url`. Keep this prefix until `helm test` passes.
  restoreFrom: ""
  restoreAt: ""  # restore the newest complete point up to this time, such as "2027-01-15T08:00:00Z"; default: the newest
  existingSecret: ""  # a secret whose keys become the brokers' environment variables: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION...

logging:
  format: json  # or text
  level: info  # debug, info, warning, error

# protocol is PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL.
# With TLS, sslClientAuth controls whether clients present a certificate: required, requested, none.
# `certificate` overrides the certificate from `tls` for one listener. It is one of:
#   {issuerRef: {kind: ClusterIssuer, name: letsencrypt}, extraNames: []}  from cert-manager, for this listener's names only
#   {existingSecret: NAME}                                                 tls.key and tls.crt; on `client` also ca.crt
#   {fromAuthority: true}                                                  signed by the chart's authority, or tls.authoritySecret
listeners:
  client:  # inside the cluster, port 9092
    protocol: PLAINTEXT
    sslClientAuth: none
    certificate: {}
  external:  # see externalAccess
    protocol: SSL
    sslClientAuth: required
    certificate: {}
  interbroker:
    protocol: SSL  # mutual TLS on port 9093, or PLAINTEXT on 9095
    acceptBoth: false  # set to true while you change the protocol of a running cluster

# Authentication on SASL listeners.
sasl:
  enabledMechanisms: SCRAM-SHA-512  # any of SCRAM-SHA-256, SCRAM-SHA-512, PLAIN, OAUTHBEARER, as a list or a comma-separated string
  adminUser: admin  # a super user; provisioning and `helm test` log in with it
  client:
    users: []  # additional user names; all users get random passwords in the secret FULLNAME-users
  existingSecret: ""  # alternatively, a secret with one key for each user, adminUser included, whose value is the password
  oauthbearer:
    jwksEndpointUrl: ""  # the identity provider's public keys
    jwksSecret: ""  # alternatively, a secret with the keys in jwks.json
    expectedAudience: ""
    expectedIssuer: ""  # required, unless overrideConfiguration sets sasl.oauthbearer.allow.unverified.issuer=true
    subClaimName: ""  # the claim with the user's name; default: sub

auth:
  authorization: false  # true: a principal may do only what an ACL allows; see provisioning.acls
  superUsers: []  # such as User:alice, in addition to the principal of the chart's own clients
  allowEveryoneIfNoAclFound: false
  principalMappingRules: ""  # ssl.principal.mapping.rules, for the names in clients' certificates

# The services inside the cluster.
service:
  annotations: {}
  headless:
    annotations: {}

externalAccess:
  enabled: false
  # A new broker starts once its address exists and its certificate covers that address. After this time, its pod fails with the cause
  # and tries again. 0 disables the check.
  waitSeconds: 240
  reachableFromPods: true  # set to false if only external clients can resolve or reach the addresses, so that `helm test` only warns
  service:
    # LoadBalancer        one load balancer for each broker
    # NodePort            one node port for each broker
    # SharedLoadBalancer  one load balancer for all brokers, routed by TLS server name; needs `domain`
    type: LoadBalancer
    port: 9094  # the load balancers' port
    # NodePort: the name or address of the nodes; default: the address of the broker's node.
    # Other types: broker N is broker-N.DOMAIN; default: the address of its load balancer.
    domain: ""
    nodePorts: []  # NodePort: one for each broker; default: Kubernetes chooses
    loadBalancerIPs: []  # one reserved address for each load balancer; default: the cloud chooses
    loadBalancerSourceRanges: []
    loadBalancerClass: ""
    externalTrafficPolicy: Cluster  # Local keeps the clients' addresses, except behind the router
    annotations: {}
    brokerAnnotations: []  # additional annotations for each broker's service, such as its name for external-dns
  # HAProxy, for SharedLoadBalancer. It reads the server name and has no private key.
  router:
    image: docker.io/library/haproxy:3.2-alpine  # global.imageRegistry replaces docker.io
    replicaCount: 2
    maxConnections: 2000  # per replica
    resources:
      requests: {cpu: 50m, memory: 128Mi}
      limits: {memory: 128Mi}
    nodeSelector: null
    tolerations: null
    affinity: {}
    topologySpreadConstraints: []

# Certificates of SSL listeners. By default the chart creates a CA, which signs the broker certificates and one client certificate.
tls:
  authoritySecret: ""  # a secret with tls.key and tls.crt of an authority, in place of the chart's
  # existingSecret and certManager replace the certificate that clients see. Links between brokers always use the authority above.
  existingSecret: ""  # a secret with tls.key, tls.crt and the authority's ca.crt
  certManager:
    enabled: false
    issuerRef:
      name: ""
      kind: Issuer
      group: cert-manager.io
    trustAllClients: false  # true: accept that every certificate from a ClusterIssuer has full access
  extraNames: []  # more DNS names and IPv4 addresses for the brokers' certificates
  clientCASecret: ""  # a secret whose ca.crt signs the clients' certificates; default: the brokers' authority
  clientSecret: ""  # tls.key and tls.crt for provisioning and `helm test`; default: the chart's client certificate

# Topics, ACLs and quotas that each install and upgrade creates or updates. Topics, configs and quotas that you remove here
# stay in the cluster, but the ALLOW ACLs that provisioning has created are removed.
provisioning:
  enabled: true
  useHelmHooks: true  # false: an ordinary job, for a release whose other pods wait for their topics
  # - {name: orders, partitions: 6, config: {retention.ms: 86400000}}
  # - {name: events, config: {remote.storage.enable: "true", retention.ms: -1}}
  topics: []
  # - {principal: "User:shop", operations: [Read, Write], topic: orders}
  # The resource is one of topic, group, transactionalId and `cluster: true`. Optional: prefixed, deny, host.
  acls: []
  # - {user: shop, config: {producer_byte_rate: 1048576}}
  quotas: []
  # These apply to all jobs of the chart, and to `helm test`.
  deadlineSeconds: 1800  # a hook fails after this time; hooks that move replicas get more time
  podAnnotations: {}  # such as sidecar.istio.io/inject: "false"
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 128Mi}
  nodeSelector: null
  tolerations: null
  affinity: {}

# Kubernetes refuses to change these after the installation. To expand a volume, see docs/kubernetes-changes.md.
persistence:
  enabled: true  # false: records are lost when the pod is deleted
  size: 8Gi
  storageClass: ""  # default: the cluster's default class; "-": no class
  accessModes: [ReadWriteOnce]
  annotations: {}

resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 1Gi}

# Sets broker.rack to the value of the specified label on the broker's node. Installs a ClusterRole that grants read access to nodes.
brokerRackAwareness:
  enabled: false
  topologyKey: topology.kubernetes.io/zone

# The placement of brokers. The other pods inherit nodeSelector, tolerations and affinity.nodeAffinity from here, unless they have
# their own under schemaRegistry, console, mirror, externalAccess.router or provisioning. Set {} or [] there to inherit nothing.
podAntiAffinityPreset: soft  # place brokers on different nodes: soft, hard, or "" for no rule
affinity: {}  # a podAntiAffinity here replaces the preset
zoneSpreadPreset: soft  # spread brokers evenly across zones: soft or hard (the first three brokers must be in three zones)
topologySpreadConstraints: []  # these replace the preset
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}

pdb:
  create: true
  maxUnavailable: 1  # 0 blocks `kubectl drain` and node upgrades

updateStrategy:
  type: RollingUpdate  # OnDelete: a pod changes only when you delete it
  rollingUpdate: {partition: 0}  # pods with a lower number are not updated
minReadySeconds: 0  # the pause between two pods of a rollout

drainSeconds: 2  # how long a stopping broker keeps serving after it reports "not ready"
terminationGracePeriodSeconds: 60  # a stopping broker may wait 6 s for its consumers, or 20 s for a last restore point

startupProbe: {periodSeconds: 1, timeoutSeconds: 5, failureThreshold: 1800}  # allows for 30 minutes of recovery and catching up
readinessProbe: {periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 3}
livenessProbe: {periodSeconds: 10, timeoutSeconds: 10, failureThreshold: 6}

# These meet the Pod Security Standard "restricted". Set the three ids to null where the platform assigns them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
containerSecurityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

serviceAccount:
  create: true
  name: ""
  annotations: {}
rbac:
  create: true  # needed by the upgrade jobs, by `helm test`, and by brokers that look up their node or service

networkPolicy:
  enabled: true
  # Who may connect to port 9092, the schema registry and the console. true: every source. false: only clientsFrom, and the pods in the
  # namespace with the label FULLNAME-client: "true". Default: a new release admits its namespace and clientsFrom, or every source
  # if listeners.client authenticates and clientsFrom is empty. An upgrade keeps the release's access.
  allowExternal: null
  allowExternalConsole: null  # true: the console admits every source, such as an ingress; false: the same sources as port 9092
  clientsFrom: []  # peers as in a NetworkPolicy
  metricsFrom: []  # peers that may connect to the admin port; default: all

metrics:
  serviceMonitor:  # needs the Prometheus Operator, as prometheusRule does
    enabled: false
    interval: 30s
    labels: {}
  prometheusRule:
    enabled: false
    labels: {}
  podMonitoring:  # for Google's Managed Service for Prometheus
    enabled: false
    interval: 30s
    rules: false  # also install the alert rules
    partitions: true  # false: omit the four series per partition replica, since every sample is billed
  dashboard:  # a ConfigMap for Grafana's sidecar
    enabled: false
    labels: {grafana_dashboard: "1"}

# The web console (see docs/console.md), exposed as the service FULLNAME-console on port 9088.
console:
  enabled: false
  url: ""  # https://HOST of your ingress; default: http://localhost:9088, for `kubectl port-forward`
  readOnly: false
  tokenSecret: ""  # a secret with the key `token`; default: a random token in the secret FULLNAME-console
  resources:
    requests: {cpu: 20m, memory: 64Mi}
    limits: {memory: 512Mi}
  nodeSelector: null
  tolerations: null
  affinity: {}

# The schema registry (see docs/schema-registry.md), exposed as the service FULLNAME-registry on port 8081.
# With SASL on listeners.client, it serves HTTPS, authenticates the brokers' users, and connects as the user schema-registry.
# Otherwise, it does not require authentication.
schemaRegistry:
  enabled: false
  replicaCount: null  # default: 2, or 1 with a single broker
  # An image built from the Dockerfile's `full` target, which the console then uses too. Default: `image`, with -full appended to its tag.
  image:
    repository: ""
    tag: ""
    digest: ""
  extraNames: []  # more DNS names and IPv4 addresses for its certificate
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 512Mi}
  nodeSelector: null
  tolerations: null
  affinity: {}
  topologySpreadConstraints: []

# The mirror (see docs/mirror.md), run as the deployment FULLNAME-mirror. It copies another cluster into this one.
mirror:
  enabled: false
  sourceSecret: ""  # a secret with the key source.properties, and with the certificates that the file refers to
  topics: []  # shell patterns; default: all except internal topics
  excludeTopics: []
  excludeGroups: []
  since: ""  # begin new copies at this time, such as 7d for a week ago
  maxRate: null  # megabytes per second
  replicationFactor: null  # default: the brokers'
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 512Mi}
  nodeSelector: null
  tolerations: null
  affinity: {}

# Additions to the broker's container and pod.
extraEnvVars: []
extraVolumes: []
extraVolumeMounts: []
sidecars: []
# Patches for any other field of a pod template, by pod kind: broker, maintenance, registry, console, mirror, router, preflight, balance, provisioning, test.
# Maps are merged, and null removes a field. Lists are merged by `name`, volumeMounts by `mountPath`; others are replaced. For example:
#   broker: {spec: {dnsConfig: {options: [{name: ndots, value: "2"}]}, containers: [{name: kbroker, stdin: true}]}}
podPatches: {}
# Additional objects to deploy with the release, rendered as templates.
extraDeploy: []
