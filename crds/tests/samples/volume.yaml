apiVersion: holdfast.dev/v1alpha1
kind: Volume
metadata:
  name: pvc-3a1ff4ab-9c1f-4d4c-9b6b-0d3f1c6a3d7e
  creationTimestamp: "2026-11-22T12:00:00Z"
spec:
  clusterRef:
    namespace: holdfast
    name: main
  size: 1Gi
  placement:
    preferredNodes: [worker-1]
  source:
    snapshot: 10112233-4455-6677-8899-aabbccddeeff@30112233-4455-6677-8899-aabbccddeeff
status:
  encryption: {provider: secret, wrappingKey: 0123456789abcdef}
  observedGeneration: 1
  volumeId: 00112233-4455-6677-8899-aabbccddeeff
  state: Attached
  health: Degraded
  readyReplicas: 2/3
  size: 1Gi
  replicas:
    - node: main-main-0
      disk: 20112233-4455-6677-8899-aabbccddeeff
      role: Leader
      state: Healthy
  snapshots:
    - id: 00112233-4455-6677-8899-aabbccddeeff@40112233-4455-6677-8899-aabbccddeeff
      name: snapshot-9d2c5a0e-1b77-4a43-9f0c-6a8b3ef4d210
      size: 1Gi
      exclusive: 12Mi
  usage:
    allocated: 300Mi
    exclusive: 64Mi
    time: "2026-11-22T12:00:20Z"
  attachment:
    node: worker-1
    epoch: 4
  kubernetes:
    pv: pvc-3a1ff4ab-9c1f-4d4c-9b6b-0d3f1c6a3d7e
    pvc: data-db-0
    namespace: shop
    pods: [db-0]
  lastError:
    code: NoPlacement
    message: no node has room
    time: "2026-11-22T12:00:30Z"
  conditions:
    - type: Ready
      status: "True"
      reason: Degraded
      message: "a copy is missing: main-main-2 does not answer"
      lastTransitionTime: "2026-11-22T12:01:00Z"
      observedGeneration: 1
