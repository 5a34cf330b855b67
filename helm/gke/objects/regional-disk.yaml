# Disks with a copy in a second zone, so a single broker can start there when its zone fails. The README fills in the region.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: kbroker-regional
provisioner: pd.csi.storage.gke.io
parameters:
  type: pd-balanced
  replication-type: regional-pd
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
allowedTopologies:
  - matchLabelExpressions:
      - key: topology.gke.io/zone
        values: [REGION-a, REGION-b]
