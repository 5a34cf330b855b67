# Values for GKE Standard.
podAntiAffinityPreset: hard
zoneSpreadPreset: hard

podAnnotations:
  # The autoscaler must not move a broker to save a node. Node upgrades still move it.
  cluster-autoscaler.kubernetes.io/safe-to-evict: "false"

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
