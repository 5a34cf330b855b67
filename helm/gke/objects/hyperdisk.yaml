# Disks for the machine series N4, C4 and C4A, to which the classes of persistent disks do not attach.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: kbroker-hyperdisk
provisioner: pd.csi.storage.gke.io
parameters:
  type: hyperdisk-balanced
  use-allowed-disk-topology: "true"  # keeps the pod on nodes that attach its disk; needs GKE 1.34.1-gke.2541000
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
