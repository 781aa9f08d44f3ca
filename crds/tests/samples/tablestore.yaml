apiVersion: holdfast.dev/v1alpha1
kind: TableStore
metadata: {name: app, namespace: shop, creationTimestamp: "2026-01-01T00:00:00Z"}
spec: {size: 3Gi}
status:
  endpoint: https://app-tables.shop.svc:8000
  size: 3Gi
  usedPercent: 12
  parts: 3
  tables: 2
  conditions:
    - {type: Ready, status: "True", reason: Serving, message: clients can use it, lastTransitionTime: "2026-01-01T00:00:00Z"}
