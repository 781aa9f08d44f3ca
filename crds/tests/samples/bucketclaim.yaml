apiVersion: holdfast.dev/v1alpha1
kind: BucketClaim
metadata: {name: uploads, namespace: shop, creationTimestamp: "2026-01-01T00:00:00Z"}
spec: {quota: 10Gi}
status:
  bucketName: shop-uploads-0c1d2e3f
  used: 12Mi
  conditions:
    - {type: Ready, status: "True", reason: Serving, message: clients can use it, lastTransitionTime: "2026-01-01T00:00:00Z"}
