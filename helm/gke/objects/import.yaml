# Makes a disk snapshot of another cluster known to this one. The README fills in the words in capitals.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotContent
metadata:
  name: kbroker-ID-BACKUP
spec:
  driver: pd.csi.storage.gke.io
  deletionPolicy: Retain
  source: {snapshotHandle: HANDLE}
  volumeSnapshotRef: {name: kbroker-ID-BACKUP, namespace: kbroker}
---
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: kbroker-ID-BACKUP
  labels: {backup: "BACKUP"}
spec:
  source: {volumeSnapshotContentName: kbroker-ID-BACKUP}
