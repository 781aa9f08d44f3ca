apiVersion: holdfast.dev/v1alpha1
kind: Keyspace
metadata: { name: config, namespace: shop, creationTimestamp: "2026-12-29T12:00:00Z" }
spec: { size: 256Mi, users: [web] }
status:
  endpoint: https://config-etcd.shop.svc:2379
  volume: pvc-5b0e7a52-6c0f-4f6e-9d0b-3f1c2a7d8e41
  size: 256Mi
  usedPercent: 3
  secrets: [config-etcd, config-etcd-web]
  conditions:
    - { type: Ready, status: "True", reason: Serving, message: clients can use it, lastTransitionTime: "2026-12-29T12:00:01Z" }
