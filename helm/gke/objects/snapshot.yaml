# The snapshot of one broker. The README fills in the words in capitals.
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: kbroker-ID-BACKUP
  labels: {backup: "BACKUP"}
spec:
  volumeSnapshotClassName: kbroker
  source:
    persistentVolumeClaimName: data-kbroker-ID
