apiVersion: holdfast.dev/v1alpha1
kind: VolumeBackupSchedule
metadata:
  name: nightly
  creationTimestamp: "2026-05-01T00:00:00Z"
spec: {store: s3, schedule: "@daily", keep: {daily: 7}}
status:
  nextTime: "2026-05-02T00:00:00Z"
  conditions:
    - {type: Protected, status: "True", reason: BackedUp, message: fine, lastTransitionTime: "2026-05-01T00:00:00Z"}
    - {type: RestoreTested, status: "True", reason: RestoreTestPassed, message: fine, lastTransitionTime: "2026-05-01T00:00:00Z"}
