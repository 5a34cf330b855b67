# The StatefulSet uses an existing claim of this name. The size must be at least that of the snapshot's volume.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-kbroker-ID
spec:
  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: kbroker-ID-BACKUP}
  storageClassName: standard-rwo
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: SIZE}
