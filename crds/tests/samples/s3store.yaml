apiVersion: holdfast.dev/v1alpha1
kind: S3Store
metadata: {name: default, creationTimestamp: "2026-01-01T00:00:00Z"}
spec: {size: 100Gi}
status:
  endpoint: https://default-s3.holdfast-system.svc:9000
  size: 100Gi
  usedPercent: 12
  buckets: 3
  conditions:
    - {type: Ready, status: "True", reason: Serving, message: clients can use it, lastTransitionTime: "2026-01-01T00:00:00Z"}
