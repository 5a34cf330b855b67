# Disks for the machine series N4, C4 and C4A, to which the classes of persistent disks do not attach.
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: kbroker-hyperdisk
provisioner: pd.csi.storage.gke.io
parameters:
  type: hyperdisk-balanced
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
