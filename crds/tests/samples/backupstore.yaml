apiVersion: holdfast.dev/v1alpha1
kind: BackupStore
metadata:
  name: nightly
  creationTimestamp: "2026-05-01T00:00:00Z"
spec: {s3: {bucket: shop}, keySecret: key}
status:
  location: s3://shop/
  backups: 3
  stored: 1Gi
  lastCheckTime: "2026-05-01T00:00:00Z"
  conditions:
    - {type: Ready, status: "True", reason: StoreOpen, message: fine, lastTransitionTime: "2026-05-01T00:00:00Z"}
