# What Holdfast does, in the words of Kubernetes' tests for storage drivers. They pass over keys that they do not know, so
# definition_test.go reads this file first, by the suite's own types.
StorageClass:
  # Of ../values.yaml. "Default fs" is ext4 in this way: some specs want 1 MiB, which is too small for xfs.
  FromExistingClassName: holdfast-immediate
SnapshotClass:
  # The operator makes it.
  FromExistingClassName: holdfast
GroupSnapshotClass:
  FromExistingClassName: holdfast
VolumeAttributesClass:
  FromFile: attributes.yaml
DriverInfo:
  Name: csi.holdfast.dev
  # The smallest round size that xfs can have: specs restore into claims of the size that the first one asked for.
  SupportedSizeRange:
    Min: 512Mi
  # Of the sizes that are tried, 1 MiB and 100 MiB fit.
  MaxFileSize: 104857600
  SupportedFsType:
    "": {}
    ext4: {}
    xfs: {}
  SupportedMountOption:
    noatime: {}
  Capabilities:
    persistence: true
    block: true
    exec: true
    fsGroup: true
    multipods: true
    multiplePVsSameID: true
    readWriteOncePod: true
    controllerExpansion: true
    nodeExpansion: true
    onlineExpansion: true
    offlineExpansion: true
    snapshotDataSource: true
    groupSnapshot: true
    pvcDataSource: true
    capacity: true
    RWX: true
    capReadOnlyMany: true
    # A volume can be used on any node.
    topology: false
    singleNodeVolume: false
    # kubelet changes the group.
    volumeMountGroup: false
    # The specs create one volume more than the limit of a node, which is 1024.
    volumeLimits: false
    snapshotMetadata: false
    # The nodes of the tests have no SELinux.
    seLinuxMount: false
  StressTestOptions:
    NumPods: 5
    NumRestarts: 5
  VolumeSnapshotStressTestOptions:
    NumPods: 3
    NumSnapshots: 3
  VolumeGroupSnapshotStressTestOptions:
    NumPods: 3
    NumSnapshots: 3
  VolumeModifyStressTestOptions:
    NumPods: 3
