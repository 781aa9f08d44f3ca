apiVersion: holdfast.dev/v1alpha1
kind: VolumeRevert
metadata:
  name: data
  namespace: shop
  creationTimestamp: "2027-01-01T10:00:00Z"
spec:
  claim: data
  volumeSnapshot: monday
status:
  volume: pvc-1
  undoSnapshot: before-revert-3-9f12ab
  conditions:
    - type: Ready
      status: "True"
      reason: Reverted
      message: it is as requested
      lastTransitionTime: "2027-01-01T10:00:05Z"
