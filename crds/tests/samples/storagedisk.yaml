apiVersion: holdfast.dev/v1alpha1
kind: StorageDisk
metadata:
  name: main-main-0-20112233
  namespace: holdfast
  creationTimestamp: "2026-11-22T12:00:00Z"
spec:
  cluster: main
  storageNode: main-main-0
  diskId: 20112233-4455-6677-8899-aabbccddeeff
status:
  state: Active
  node: worker-1
  path: /dev/nvme0n1
  model: Example SSD
  serial: S123
  wearPercent: 3
  used: 1Gi
  capacity: 18Gi
  placed: 4Gi
  replicas: 4
  conditions:
    - type: Ready
      status: "True"
      reason: Active
      message: it works
      lastTransitionTime: "2026-11-22T12:01:00Z"
