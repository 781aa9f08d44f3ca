apiVersion: holdfast.dev/v1alpha1
kind: VolumeSnapshotSchedule
metadata:
  name: data
  namespace: shop
  creationTimestamp: "2027-01-01T10:00:00Z"
spec:
  schedule: "@hourly"
  keep: 24
status:
  nextTime: "2027-01-01T11:00:00Z"
  conditions:
    - type: Ready
      status: "True"
      reason: Scheduled
      message: it is as requested
      lastTransitionTime: "2027-01-01T10:00:05Z"
