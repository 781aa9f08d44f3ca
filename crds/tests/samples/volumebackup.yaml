apiVersion: holdfast.dev/v1alpha1
kind: VolumeBackup
metadata:
  name: nightly
  creationTimestamp: "2026-05-01T00:00:00Z"
spec: {store: s3, claim: data}
status:
  backupId: 01a3185c5001000000000000
  claim: data
  size: 1Gi
  sent: 1Mi
  snapshotTime: "2026-05-01T00:00:00Z"
  conditions:
    - {type: Ready, status: "True", reason: Complete, message: fine, lastTransitionTime: "2026-05-01T00:00:00Z"}
