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
