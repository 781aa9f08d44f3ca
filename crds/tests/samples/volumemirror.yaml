apiVersion: holdfast.dev/v1alpha1
kind: VolumeMirror
metadata: { name: db, namespace: shop, creationTimestamp: "2026-12-29T12:00:00Z" }
spec:
  store: s3
  role: Standby
  selector: { matchLabels: { app: postgres } }
  interval: 1m
  consistency: Sync
  storageClassName: holdfast
  resyncAfter: 2
  drill: friday
status:
  role: Standby
  term: 2
  pointTime: "2026-12-29T12:05:00Z"
  claims: [data, wal]
  conditions:
    - { type: Ready, status: "True", reason: Following, message: the claims follow those of the primary, lastTransitionTime: "2026-12-29T12:00:01Z" }
