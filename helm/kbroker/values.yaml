# Every value of the chart, with its default. docs/kubernetes.md has examples.

# Number of brokers: 1, or at least 3; over three zones a multiple of 3. Default: 3 for a new release; an upgrade keeps the number.
replicaCount: null
# The cluster keeps 3, 5 or 7 voters, as far as it has the brokers, and chooses them itself. A majority of them must run.
voterCount: 3
# A lower replicaCount first empties the brokers that leave.
resizing:
  balance: true  # even out the replicas after each change of replicaCount, and give the topics of a single broker three
  waitSeconds: 120  # Helm waits this long for new brokers to be filled; the balance then goes on by itself
# true: go on with an upgrade that would cost the majority or a partition, or keep a broker from starting.
forceUpgrade: false
# Stops all brokers, and gives each volume a pod without a broker: deploy/FULLNAME-maintenance-N.
maintenance:
  enabled: false
  confirm: ""  # only after an upgrade that failed to end a maintenance: the refusal names this word

# Build an image from docker/Dockerfile and push it to a registry that the nodes reach. The package of a tagged release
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
commonAnnotations: {}  # of all objects, but not of their pods

# Broker options of docs/configuration.md, such as `log.retention.hours: 24`. Quote numbers above 2^53.
overrideConfiguration: {}

# The continuous backup of docs/backup.md. With gs://, s3:// or az:// the brokers run the image `full`: the image's tag with
# -full behind it, or image.digest, which must then name that one. For an identity of the cloud see serviceAccount.annotations.
# It also serves tiered storage (a preview): a topic with remote.storage.enable=true keeps its old records only in the bucket.
# Turn on soft delete or versioning first, and let no lifecycle rule delete live objects.
bucket:
  url: ""  # such as gs://BUCKET/PREFIX; a prefix that no other cluster has used
  # A new release on empty volumes begins with the backup at this URL. It may stay set: if all volumes are lost again and
  # `url` holds points, the pods restore nothing, and their log names the values that restore from there.
  # Tiered records are read from here until they are copied to `url`: keep this prefix until `helm test` passes.
  restoreFrom: ""
  restoreAt: ""  # the newest whole point up to this time, such as "2027-01-15T08:00:00Z"; default: the newest
  existingSecret: ""  # its keys become variables of the brokers: AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION...

logging:
  format: json  # or text
  level: info  # debug, info, warning, error

# protocol is PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL.
# With TLS, sslClientAuth says whether clients show a certificate: required, requested, none.
# `certificate` gives one listener another certificate than `tls` does. It is one of:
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
    acceptBoth: false  # true while a running cluster changes the protocol

# Logins on the listeners with SASL.
sasl:
  enabledMechanisms: SCRAM-SHA-512  # any of SCRAM-SHA-256, SCRAM-SHA-512, PLAIN, OAUTHBEARER: a list, or with commas
  adminUser: admin  # a super user; provisioning and `helm test` log in with it
  client:
    users: []  # further names; all get random passwords in the secret FULLNAME-users
  existingSecret: ""  # instead: a secret with one key for each user, adminUser included, whose value is the password
  oauthbearer:
    jwksEndpointUrl: ""  # the identity provider's public keys
    jwksSecret: ""  # instead: a secret with them in jwks.json
    expectedAudience: ""
    expectedIssuer: ""
    subClaimName: ""  # the claim with the user's name; default: sub

auth:
  authorization: false  # true: a principal may do only what an ACL allows; see provisioning.acls
  superUsers: []  # such as User:alice, beside the principal of the chart's own clients
  allowEveryoneIfNoAclFound: false
  principalMappingRules: ""  # ssl.principal.mapping.rules, for the names in clients' certificates

# The services inside the cluster.
service:
  annotations: {}
  headless:
    annotations: {}

externalAccess:
  enabled: false
  # A new broker starts once its address exists and its certificate names it. After this time its pod fails with the cause,
  # and tries again. 0: no such check.
  waitSeconds: 240
  reachableFromPods: true  # false: only clients outside resolve or reach the addresses, so `helm test` does not insist
  service:
    # LoadBalancer        one load balancer for each broker
    # NodePort            one port of the nodes for each broker
    # SharedLoadBalancer  one load balancer for all brokers, routed by TLS server name; needs `domain`
    type: LoadBalancer
    port: 9094  # of the load balancers
    # NodePort: the name or address of the nodes; default: the address of the broker's node.
    # Other types: broker N is broker-N.DOMAIN; default: the address of its load balancer.
    domain: ""
    nodePorts: []  # NodePort: one for each broker; default: Kubernetes chooses
    loadBalancerIPs: []  # one reserved address for each load balancer; default: the cloud chooses
    loadBalancerSourceRanges: []
    loadBalancerClass: ""
    externalTrafficPolicy: Cluster  # Local keeps the clients' addresses, except behind the router
    annotations: {}
    brokerAnnotations: []  # further ones for the service of each broker, such as its name for external-dns
  # HAProxy, for SharedLoadBalancer. It reads the server name and holds no key.
  router:
    image: docker.io/library/haproxy:3.2-alpine  # global.imageRegistry replaces docker.io
    replicaCount: 2
    maxConnections: 2000  # of each replica
    resources:
      requests: {cpu: 50m, memory: 128Mi}
      limits: {memory: 128Mi}
    nodeSelector: null
    tolerations: null
    affinity: {}
    topologySpreadConstraints: []

# Certificates of SSL listeners. By default the chart creates an authority, which signs those of brokers and of one client.
tls:
  authoritySecret: ""  # a secret with tls.key and tls.crt of an authority, in place of the chart's
  # These two replace the certificate that clients see. Links between brokers always use the authority above.
  existingSecret: ""  # a secret with tls.key, tls.crt and the authority's ca.crt
  certManager:
    enabled: false
    issuerRef:
      name: ""
      kind: Issuer
      group: cert-manager.io
  extraNames: []  # more DNS names and IPv4 addresses for the brokers' certificates
  clientCASecret: ""  # a secret whose ca.crt signs the clients' certificates; default: the brokers' authority
  clientSecret: ""  # tls.key and tls.crt for provisioning and `helm test`; default: the chart's client certificate

# Topics, ACLs and quotas that each install and upgrade creates or updates. Nothing is deleted.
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
  deadlineSeconds: 1800  # a hook fails after this time; one that empties or fills brokers gets more
  podAnnotations: {}  # such as sidecar.istio.io/inject: "false"
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 128Mi}
  nodeSelector: null
  tolerations: null
  affinity: {}

# Kubernetes refuses to change these after the install; docs/kubernetes-changes.md says how a volume grows.
persistence:
  enabled: true  # false: the records end with the pod
  size: 8Gi
  storageClass: ""  # default: the cluster's default class; "-": no class
  accessModes: [ReadWriteOnce]
  annotations: {}

resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 1Gi}

# Sets broker.rack to a label of the broker's node. Installs a ClusterRole that reads nodes.
brokerRackAwareness:
  enabled: false
  topologyKey: topology.kubernetes.io/zone

# The placement of brokers. The other pods take nodeSelector, tolerations and affinity.nodeAffinity from here, unless they have
# their own under schemaRegistry, console, mirror, externalAccess.router or provisioning. There {} or [] means none.
podAntiAffinityPreset: soft  # brokers on different nodes: soft, hard, or "" for no rule
affinity: {}  # a podAntiAffinity here replaces the preset
zoneSpreadPreset: soft  # brokers evenly over the zones: soft, or hard, which insists on three zones for the first three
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
  rollingUpdate: {partition: 0}  # pods with a lower number stay as they are
minReadySeconds: 0  # the pause between two pods of a rollout

drainSeconds: 2  # a stopping broker serves this long after it has reported "not ready"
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
  create: true  # for the jobs around an upgrade, for `helm test`, and where a broker has to look up its node or its service

networkPolicy:
  enabled: true
  # false: port 9092 and the schema registry admit only clientsFrom, and pods of the namespace with the label FULLNAME-client: "true".
  allowExternal: true
  clientsFrom: []  # peers as in a NetworkPolicy
  metricsFrom: []  # peers that reach the admin port; default: all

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
    rules: false  # the alerts too
    partitions: true  # false: without the four series of each partition's replica, since every sample is billed
  dashboard:  # a ConfigMap for Grafana's sidecar
    enabled: false
    labels: {grafana_dashboard: "1"}

# The web console of docs/console.md, as the service FULLNAME-console on port 9088.
console:
  enabled: false
  url: ""  # https://HOST of your ingress; default: http://localhost:9088, for `kubectl port-forward`
  readOnly: false
  tokenSecret: ""  # a secret with the key `token`; default: a random token, in the pod's log
  resources:
    requests: {cpu: 20m, memory: 64Mi}
    limits: {memory: 512Mi}
  nodeSelector: null
  tolerations: null
  affinity: {}

# The schema registry of docs/schema-registry.md, as the service FULLNAME-registry on port 8081.
# With SASL on listeners.client it serves HTTPS to the brokers' users, and is itself the user schema-registry. Else it admits everybody.
schemaRegistry:
  enabled: false
  replicaCount: null  # default: 2, or 1 beside one broker
  # The Dockerfile's target `full`; the console then runs it too. Default: `image`, with -full behind its tag.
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

# The mirror of docs/mirror.md, as the deployment FULLNAME-mirror. It copies another cluster into this one.
mirror:
  enabled: false
  sourceSecret: ""  # a secret with the key source.properties, and with the certificates that it names
  topics: []  # shell patterns; default: all but internal ones
  excludeTopics: []
  excludeGroups: []
  since: ""  # begin new copies at this time, such as 7d for a week ago
  maxRate: null  # megabytes a second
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
# Anything else in a pod's template, by its kind: broker, maintenance, registry, console, mirror, router, preflight, balance, provisioning, test.
# Maps are merged, and null removes a field. Lists are merged by `name`, volumeMounts by `mountPath`; others are replaced. For example:
#   broker: {spec: {dnsConfig: {options: [{name: ndots, value: "2"}]}, containers: [{name: kbroker, stdin: true}]}}
podPatches: {}
# More objects of the release, rendered as templates.
extraDeploy: []
