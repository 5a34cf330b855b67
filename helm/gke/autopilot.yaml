# Values for GKE Autopilot. Autopilot bills requests, and raises those below its minimum.
resources:
  requests: &broker {cpu: 250m, memory: 1Gi, ephemeral-storage: 100Mi}
  limits: *broker

provisioning:
  resources: &smallest
    requests: &minimum {cpu: 250m, memory: 512Mi, ephemeral-storage: 100Mi}
    limits: *minimum

externalAccess:
  router:
    resources: *smallest

schemaRegistry:
  resources: *smallest

console:
  resources: *smallest

mirror:
  resources: *smallest

# Autopilot wants 500m of CPU for anti-affinity. The chart's spread over zones has no such minimum.
podAntiAffinityPreset: ""
zoneSpreadPreset: hard

brokerRackAwareness:
  enabled: true

persistence:
  storageClass: standard-rwo
  size: 10Gi

metrics:
  podMonitoring:
    partitions: false  # Managed Prometheus bills every sample

# On GKE, every machine in the VPC network can reach a pod's address. Ports 9092 and 8081 require no login
# by default, so allow only pods of this cluster, from any namespace.
networkPolicy:
  allowExternal: false
  clientsFrom:
    - namespaceSelector: {}
