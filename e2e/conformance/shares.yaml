# Every claim of these specs is ReadWriteMany, so each file system is a share. The name of the driver distinguishes them.
StorageClass:
  # Of ../values.yaml.
  FromExistingClassName: holdfast-immediate
SnapshotClass:
  FromExistingClassName: holdfast
DriverInfo:
  Name: shares.csi.holdfast.dev
  RequiredAccessModes: [ReadWriteMany]
  SupportedSizeRange:
    Min: 512Mi
  MaxFileSize: 104857600
  SupportedFsType:
    "": {}
  Capabilities:
    persistence: true
    exec: true
    fsGroup: true
    multipods: true
    RWX: true
    controllerExpansion: true
    onlineExpansion: true
    offlineExpansion: true
    snapshotDataSource: true
    pvcDataSource: true
