---
# Source: holdfast/templates/operator/network.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: holdfast
      app.kubernetes.io/component: operator
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: http
        - port: enrollment
---
# Source: holdfast/templates/operator/deployment.yaml
# Some Kubernetes clusters, such as those of GKE, admit pods with this priority class only in a namespace with a quota for
# it. Elsewhere the quota has no effect.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
spec:
  hard:
    pods: "1000000"
  scopeSelector:
    matchExpressions:
      - scopeName: PriorityClass
        operator: In
        values: [system-cluster-critical]
---
# Source: holdfast/templates/operator/disruption.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
      app.kubernetes.io/component: operator
---
# Source: holdfast/templates/console/rbac.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-console
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
---
# Source: holdfast/templates/console/rbac.yaml
# `kubectl holdfast ui` logs in with a token of this account, because most administrators have a certificate and no token.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-console-admin
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
automountServiceAccountToken: false
---
# Source: holdfast/templates/operator/rbac.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
---
# Source: holdfast/templates/snapshot-controller/controller.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: snapshot-controller
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
---
# Source: holdfast/templates/default-cluster.yaml
# The StorageCluster is not an object of the release: Helm cannot install an object together with its CRD, and
# uninstalling must not delete the storage. The operator creates it if it does not exist, and never changes it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-default-cluster
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
data:
  cluster.yaml: |
    apiVersion: holdfast.dev/v1alpha1
    kind: StorageCluster
    metadata:
      name: main
      namespace: holdfast-system
    spec:
      members:
        replicas: 3
      storage:
        volumeClaimTemplate:
          size: 100Gi
---
# Source: holdfast/templates/monitoring/dashboard.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-dashboard
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
    grafana_dashboard: "1"
  annotations:
    grafana_folder: Storage
data:
  holdfast.json: |
    (the dashboard)
---
# Source: holdfast/templates/storageclass.yaml
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    storageclass.kubernetes.io/is-default-class: "false"
provisioner: csi.holdfast.dev
reclaimPolicy: Delete
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
parameters:
  csi.storage.k8s.io/fstype: ext4
---
# Source: holdfast/templates/console/rbac.yaml
# The console changes no object by itself: it sends each change with the token of the user who is logged in.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-console
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
rules:
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
  - apiGroups: [authorization.k8s.io]
    resources: [subjectaccessreviews]
    verbs: [create]
  - apiGroups: [holdfast.dev]
    resources: [volumes, backupstores, volumebackups, volumebackupschedules, volumemirrors]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [list, watch]
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses]
    verbs: [list, watch]
---
# Source: holdfast/templates/console/rbac.yaml
# For users: to see everything, or with a RoleBinding one namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-console-viewer
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
rules:
  - apiGroups: [""]
    resources: [persistentvolumeclaims, events]
    verbs: [list]
  - apiGroups: [holdfast.dev]
    resources: [storagenodes, bucketclaims, volumebackups, volumemirrors]
    verbs: [list]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [list]
---
# Source: holdfast/templates/console/rbac.yaml
# For users: to see and do everything, or with a RoleBinding what concerns the claims of one namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-console-admin
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
rules:
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, create, patch, delete]
  - apiGroups: [""]
    resources: [events]
    verbs: [list]
  - apiGroups: [holdfast.dev]
    resources: [storagenodes, bucketclaims, volumemirrors]
    verbs: [list]
  - apiGroups: [holdfast.dev]
    resources: [volumebackups]
    verbs: [list, create]
  - apiGroups: [holdfast.dev]
    resources: [volumes]
    verbs: [patch]
  # Only the console knows this verb: to drain the storage of a node, and to replace a disk.
  - apiGroups: [holdfast.dev]
    resources: [storageclusters]
    verbs: [maintain]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [list, create, delete]
---
# Source: holdfast/templates/csi-rbac.yaml
# Permissions of the CSI controller and its sidecars. They are kept when the release is uninstalled, because pods with
# volumes can move to another Kubernetes node only with them. The operator binds these roles to the service account of the
# StorageCluster that serves pods. Storage nodes, agents and the CSI node plugin have no access to the Kubernetes API.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-csi-controller
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/resource-policy: keep
rules:
  # For the CSI driver, which creates a Volume object for each CSI volume.
  - apiGroups: [holdfast.dev]
    resources: [volumes]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [holdfast.dev]
    resources: [volumes/status]
    verbs: [get]
  # To find the storage node that runs on the Kubernetes node of a pod.
  - apiGroups: [holdfast.dev]
    resources: [storagenodes]
    verbs: [list]
  # To restore claims from VolumeBackups, and for snapshots of a class with holdfast.dev/store.
  - apiGroups: [holdfast.dev]
    resources: [volumebackups]
    verbs: [get, list, create, delete]
  # For the sidecars.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, patch, update]
  - apiGroups: [""]
    resources: [persistentvolumeclaims/status]
    verbs: [patch, update]
  - apiGroups: [""]
    resources: [events]
    verbs: [list, watch, create, patch, update]
  - apiGroups: [""]
    resources: [nodes, pods]
    verbs: [get, list, watch]
  - apiGroups: [storage.k8s.io]
    resources: [csinodes, storageclasses, volumeattributesclasses]
    verbs: [get, list, watch]
  - apiGroups: [storage.k8s.io]
    resources: [volumeattachments]
    verbs: [get, list, watch, patch, update]
  - apiGroups: [storage.k8s.io]
    resources: [volumeattachments/status]
    verbs: [patch]
  # For the snapshotter, and for the provisioner when it creates a volume from a snapshot.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotclasses]
    verbs: [get, list, watch]
  # The provisioner adds a finalizer to a snapshot while it creates a volume from it.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [get, list, watch, update]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents]
    verbs: [get, list, watch, patch, update]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents/status]
    verbs: [patch, update]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotclasses]
    verbs: [get, list, watch]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotcontents]
    verbs: [get, list, watch, patch, update]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotcontents/status]
    verbs: [patch, update]
---
# Source: holdfast/templates/csi-rbac.yaml
# Bound only in the namespace of the StorageCluster: the driver publishes free capacity there, owned by the Deployment, and
# the sidecars keep their leases there.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-csi-controller-namespaced
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/resource-policy: keep
rules:
  - apiGroups: [storage.k8s.io]
    resources: [csistoragecapacities]
    verbs: [get, list, watch, create, patch, update, delete]
  # For leader election: only one of several controllers is active.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch, create, patch, update, delete]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get]
  - apiGroups: [apps]
    resources: [replicasets]
    verbs: [get]
---
# Source: holdfast/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
rules:
  - apiGroups: [holdfast.dev]
    resources: [storageclusters]
    verbs: [get, list, watch, create, patch, update]
  - apiGroups: [holdfast.dev]
    resources: [volumes, storagenodes, storagedisks]
    verbs: [get, list, watch, create, patch, update, delete]
  - apiGroups: [holdfast.dev]
    resources: [storageclusters/status, volumes/status, storagenodes/status, storagedisks/status]
    verbs: [get, patch, update]
  - apiGroups: [holdfast.dev]
    resources: [storageclusters/finalizers, volumes/finalizers, storagenodes/finalizers, storagedisks/finalizers]
    verbs: [update]
  - apiGroups: [holdfast.dev]
    resources: [volumebackupschedules, volumesnapshotschedules]
    verbs: [get, list, watch]
  # Stores of backups, and backups, get their identifiers as annotations. The others get a finalizer.
  - apiGroups: [holdfast.dev]
    resources: [backupstores, volumemirrors, volumereverts, keyspaces, s3stores, bucketclaims, tablestores]
    verbs: [get, list, watch, patch]
  - apiGroups: [holdfast.dev]
    resources: [volumebackups]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [holdfast.dev]
    resources: [backupstores/status, volumebackups/status, volumebackupschedules/status, volumemirrors/status, keyspaces/status, s3stores/status, bucketclaims/status, tablestores/status]
    verbs: [patch]
  - apiGroups: [holdfast.dev]
    resources: [volumereverts/status, volumesnapshotschedules/status]
    verbs: [patch]
  # To find the snapshot that a VolumeBackup or a VolumeRevert names.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots, volumesnapshotcontents]
    verbs: [get]
  # To reconcile a StorageCluster when its workloads change, and to find the pods that use a Volume. Permissions to
  # change these objects are in the namespaced role below.
  - apiGroups: [apps]
    resources: [statefulsets, daemonsets, deployments]
    verbs: [list, watch]
  # Pods are deleted on Kubernetes nodes that died, so that they start elsewhere (spec.disruption.podFailover).
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, delete]
  # To find the volumes of these pods, and the claims that a schedule selects.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list]
  # To reconcile a Keyspace, an S3Store, a TableStore or a VolumeMirror when one of its claims or Services changes.
  - apiGroups: [""]
    resources: [persistentvolumeclaims, services]
    verbs: [list, watch]
  # To mark such a node and its pods as not ready, and its fenced volumes as not in use.
  - apiGroups: [""]
    resources: [nodes/status, pods/status]
    verbs: [patch]
  - apiGroups: [storage.k8s.io]
    resources: [csidrivers]
    verbs: [get, create, patch, delete]
  # Used only if the VolumeSnapshot CRDs are installed.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotclasses]
    verbs: [get, create, patch, delete]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotclasses]
    verbs: [get, create, patch, delete]
  # Nodes and PersistentVolumes for StorageClusters with devices or hostPath. PersistentVolumes behind claims are also
  # patched, so that they are kept when the claims are deleted.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, create, patch, delete, deletecollection]
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses]
    verbs: [get, create, patch, delete]
  # To reconcile a Volume when it is attached or detached.
  - apiGroups: [storage.k8s.io]
    resources: [volumeattachments]
    verbs: [get, list, watch]
  # The operator can bind only the two roles of csi-rbac.yaml.
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterrolebindings]
    verbs: [get, create, patch, delete]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterroles]
    verbs: [bind]
    resourceNames: [holdfast-csi-controller, holdfast-csi-controller-namespaced]
  # To verify the token of an agent or storage node that enrolls, and to learn its pod.
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
---
# Source: holdfast/templates/operator/rbac.yaml
# Permissions for the objects of a StorageCluster, a Keyspace, a TableStore or a BucketClaim, in its namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-operator-namespaced
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
rules:
  - apiGroups: [apps]
    resources: [statefulsets, daemonsets, deployments]
    verbs: [get, list, watch, create, patch, update, delete]
  - apiGroups: [""]
    resources: [services, serviceaccounts]
    verbs: [get, create, patch, delete]
  # Without list and watch, so only by name: certificates, the certificate authority, and the record of the bootstrap.
  - apiGroups: [""]
    resources: [configmaps, secrets]
    verbs: [get, create, patch, delete]
  - apiGroups: [""]
    resources: [resourcequotas]
    verbs: [get, create, patch, delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, create, patch, delete]
  # The operator restarts storage nodes and agents one by one by deleting their pods. It deletes claims with
  # deletionPolicy Delete, and creates claims for the disks of a former installation. It creates and grows those of Keyspaces,
  # S3Stores, TableStores and VolumeMirrors.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, create, patch, delete, deletecollection]
  # For VolumeSnapshotSchedules.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [list, create, delete]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [rolebindings]
    verbs: [get, create, patch, delete]
---
# Source: holdfast/templates/snapshot-controller/controller.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-snapshot-controller
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
rules:
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, update]
  - apiGroups: [""]
    resources: [events]
    verbs: [list, watch, create, update, patch]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotclasses]
    verbs: [get, list, watch]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots, volumesnapshotcontents]
    verbs: [get, list, watch, create, update, patch, delete]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots/status, volumesnapshotcontents/status]
    verbs: [update, patch]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotclasses]
    verbs: [get, list, watch]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshots, volumegroupsnapshotcontents]
    verbs: [get, list, watch, create, update, patch, delete]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshots/status, volumegroupsnapshotcontents/status]
    verbs: [update, patch]
---
# Source: holdfast/templates/user-rbac.yaml
# Kubernetes adds these rules to its roles `view`, `edit` and `admin`. No role may create a VolumeMirror, because that can
# fence the pods of another Kubernetes cluster, or a VolumeBackup, because that can read the backups of one.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-view
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [holdfast.dev]
    resources: [bucketclaims, keyspaces, tablestores, volumebackups, volumebackupschedules, volumemirrors, volumereverts, volumesnapshotschedules]
    verbs: [get, list, watch]
---
# Source: holdfast/templates/user-rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-admin
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [holdfast.dev]
    resources: [bucketclaims, keyspaces, tablestores, volumebackupschedules, volumereverts, volumesnapshotschedules]
    verbs: [create, update, patch, delete, deletecollection]
---
# Source: holdfast/templates/console/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-console
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-console
subjects:
  - kind: ServiceAccount
    name: holdfast-console
    namespace: holdfast-system
---
# Source: holdfast/templates/console/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-console-admin
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-console-admin
subjects:
  - kind: ServiceAccount
    name: holdfast-console-admin
    namespace: holdfast-system
---
# Source: holdfast/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-operator
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: holdfast-system
---
# Source: holdfast/templates/snapshot-controller/controller.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-snapshot-controller
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
subjects:
  - kind: ServiceAccount
    name: snapshot-controller
    namespace: holdfast-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-snapshot-controller
---
# Source: holdfast/templates/console/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-console
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
rules:
  - apiGroups: [holdfast.dev]
    resources: [storageclusters]
    verbs: [list, watch]
  # To find the agents and servers whose counters of requests it reads.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list]
  # The certificate with which `kubectl holdfast` reaches the storage nodes too.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get]
    resourceNames: [main-csi-controller-tls]
---
# Source: holdfast/templates/operator/rbac.yaml
# For leader election among several operators.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch, create, patch, update]
---
# Source: holdfast/templates/operator/rbac.yaml
# To notice when the kubelet of a Kubernetes node falls silent.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-operator
  namespace: kube-node-lease
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch]
---
# Source: holdfast/templates/console/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-console
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-console
subjects:
  - kind: ServiceAccount
    name: holdfast-console
    namespace: holdfast-system
---
# Source: holdfast/templates/openshift.yaml
# OpenShift admits a pod only if its service account may use a SecurityContextConstraints that allows what the pod asks
# for. The ClusterRoles are those of OpenShift. Operator, CSI controller and snapshot-controller run as a fixed user
# without privileges.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-nonroot
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:openshift:scc:nonroot-v2
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: holdfast-system
  - kind: ServiceAccount
    name: holdfast-console
    namespace: holdfast-system
  - kind: ServiceAccount
    name: snapshot-controller
    namespace: holdfast-system
---
# Source: holdfast/templates/openshift.yaml
# For a StorageCluster. Kept when the release is uninstalled, because volumes stay in use and their pods can restart.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: main-nonroot-v2
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/resource-policy: keep
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:openshift:scc:nonroot-v2
subjects:
  - kind: ServiceAccount
    name: main-csi-controller
    namespace: holdfast-system
  # The movers of BackupStores, unless they name another account.
  - kind: ServiceAccount
    name: default
    namespace: holdfast-system
---
# Source: holdfast/templates/openshift.yaml
# For a StorageCluster. Kept when the release is uninstalled, because volumes stay in use and their pods can restart.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: main-privileged
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/resource-policy: keep
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:openshift:scc:privileged
subjects:
  - kind: ServiceAccount
    name: main-agent
    namespace: holdfast-system
  - kind: ServiceAccount
    name: main-csi-node
    namespace: holdfast-system
  - kind: ServiceAccount
    name: main-nodes
    namespace: holdfast-system
  - kind: ServiceAccount
    name: main-shares
    namespace: holdfast-system
  - kind: ServiceAccount
    name: main-keyspaces
    namespace: holdfast-system
  - kind: ServiceAccount
    name: main-s3
    namespace: holdfast-system
  - kind: ServiceAccount
    name: main-tables
    namespace: holdfast-system
---
# Source: holdfast/templates/openshift.yaml
# For a StorageCluster. Kept when the release is uninstalled, because volumes stay in use and their pods can restart.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: fast-nonroot-v2
  namespace: databases
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/resource-policy: keep
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:openshift:scc:nonroot-v2
subjects:
  - kind: ServiceAccount
    name: fast-csi-controller
    namespace: databases
  # The movers of BackupStores, unless they name another account.
  - kind: ServiceAccount
    name: default
    namespace: databases
---
# Source: holdfast/templates/openshift.yaml
# For a StorageCluster. Kept when the release is uninstalled, because volumes stay in use and their pods can restart.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: fast-privileged
  namespace: databases
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/resource-policy: keep
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:openshift:scc:privileged
subjects:
  - kind: ServiceAccount
    name: fast-agent
    namespace: databases
  - kind: ServiceAccount
    name: fast-csi-node
    namespace: databases
  - kind: ServiceAccount
    name: fast-nodes
    namespace: databases
  - kind: ServiceAccount
    name: fast-shares
    namespace: databases
  - kind: ServiceAccount
    name: fast-keyspaces
    namespace: databases
  - kind: ServiceAccount
    name: fast-s3
    namespace: databases
  - kind: ServiceAccount
    name: fast-tables
    namespace: databases
---
# Source: holdfast/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-operator-namespaced
  namespace: databases
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-operator-namespaced
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: holdfast-system
---
# Source: holdfast/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-operator-namespaced
  namespace: holdfast-system
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-operator-namespaced
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: holdfast-system
---
# Source: holdfast/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-operator
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: holdfast-system
---
# Source: holdfast/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-operator
  namespace: kube-node-lease
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-operator
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: holdfast-system
---
# Source: holdfast/templates/console/workload.yaml
apiVersion: v1
kind: Service
metadata:
  name: holdfast-console
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
    app.kubernetes.io/component: console
spec:
  selector:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: console
  ports:
    - name: http
      port: 7780
      targetPort: http
---
# Source: holdfast/templates/operator/service.yaml
# Agents and storage nodes enroll here: they send the token of their pod's service account, and receive a certificate.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
    app.kubernetes.io/component: operator
spec:
  selector:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
  ports:
    - name: http
      port: 7722
      targetPort: http
    - name: enrollment
      port: 7723
      targetPort: enrollment
---
# Source: holdfast/templates/console/workload.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-console
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
    app.kubernetes.io/component: console
spec:
  # Sessions and the history of the load are in its memory.
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
      app.kubernetes.io/component: console
  template:
    metadata:
      labels:
        app.kubernetes.io/name: holdfast
        app.kubernetes.io/component: console
    spec:
      serviceAccountName: holdfast-console
      imagePullSecrets:
        - name: registry
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: console
          image: holdfast:0.2.0
          imagePullPolicy: IfNotPresent
          command:
            - holdfast-console
            - --cluster=holdfast-system/main
          ports:
            - name: http
              containerPort: 7780
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 10m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
      nodeSelector:
        role: system
      tolerations:
        - key: system
          operator: Exists
---
# Source: holdfast/templates/operator/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
    app.kubernetes.io/component: operator
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
      app.kubernetes.io/component: operator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: holdfast
        app.kubernetes.io/component: operator
      annotations:
        example: "yes"
    spec:
      serviceAccountName: holdfast-operator
      priorityClassName: system-cluster-critical
      imagePullSecrets:
        - name: registry
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: operator
          image: holdfast:0.2.0
          imagePullPolicy: IfNotPresent
          command:
            - holdfast-operator
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: RUST_LOG
              value: "info"
            - name: HOLDFAST_IMAGE
              value: holdfast:0.2.0
            - name: HOLDFAST_IMAGE_PULL_POLICY
              value: IfNotPresent
            - name: HOLDFAST_IMAGE_PULL_SECRETS
              value: registry
            - name: HOLDFAST_ATTACHER_IMAGE
              value: registry.k8s.io/sig-storage/csi-attacher:v4.13.0
            - name: HOLDFAST_PROVISIONER_IMAGE
              value: registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
            - name: HOLDFAST_RESIZER_IMAGE
              value: registry.k8s.io/sig-storage/csi-resizer:v2.3.0
            - name: HOLDFAST_SNAPSHOTTER_IMAGE
              value: registry.k8s.io/sig-storage/csi-snapshotter:v8.6.0
            - name: HOLDFAST_KUBELET_DIR
              value: /var/lib/kubelet
            - name: HOLDFAST_CSI_CLUSTER
              value: holdfast-system/main
          ports:
            - name: http
              containerPort: 7722
            - name: enrollment
              containerPort: 7723
          # Tolerates 60 s of failures, so that a slow start on a loaded node does not cause a restart.
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 50m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: default-cluster
              mountPath: /etc/holdfast
              readOnly: true
      volumes:
        - name: default-cluster
          configMap:
            name: holdfast-default-cluster
      nodeSelector:
        role: system
      tolerations:
        - key: system
          operator: Exists
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: holdfast
                    app.kubernetes.io/component: operator
---
# Source: holdfast/templates/snapshot-controller/controller.yaml
# Exactly one replica, and never two at a time during updates, so it needs no leader election.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: snapshot-controller
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
    app.kubernetes.io/component: snapshot-controller
spec:
  replicas: 1
  strategy:
    type: Recreate
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
      app.kubernetes.io/component: snapshot-controller
  template:
    metadata:
      labels:
        app.kubernetes.io/name: holdfast
        app.kubernetes.io/component: snapshot-controller
    spec:
      serviceAccountName: snapshot-controller
      imagePullSecrets:
        - name: registry
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: snapshot-controller
          image: registry.k8s.io/sig-storage/snapshot-controller:v8.6.0
          imagePullPolicy: IfNotPresent
          args:
            - --v=2
            - --feature-gates=CSIVolumeGroupSnapshot=true
          resources:
            requests:
              cpu: 10m
              memory: 32Mi
            limits:
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
---
# Source: holdfast/templates/console/workload.yaml
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: holdfast-console
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    example: "yes"
spec:
  ingressClassName: "nginx"
  # Users send their tokens, so there is always TLS.
  tls:
    - hosts: ["storage.example.com"]
      secretName: "storage-tls"
  rules:
    - host: "storage.example.com"
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: holdfast-console
                port:
                  name: http
---
# Source: holdfast/templates/snapshot-controller/crds.yaml
# The definitions of external-snapshotter 8.6.0 (Apache-2.0), kept when the release goes: deleting them deletes every snapshot.
---
# Source: holdfast/templates/monitoring/scrape.yaml
# Selects pods by label, because the processes that run on every Kubernetes node have no Service.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: holdfast
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
    release: prometheus
spec:
  namespaceSelector:
    any: true
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
    matchExpressions:
      - key: app.kubernetes.io/component
        operator: In
        values: [agent, keeper, csi-node, csi-controller, mover, shares, keyspaces, s3, s3-cache, tables]
  podMetricsEndpoints:
    - port: http
      interval: 30s
---
# Source: holdfast/templates/monitoring/rules.yaml
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: holdfast
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
    release: prometheus
spec:
  groups:
    - name: holdfast
      rules:
        - alert: HoldfastVolumeWithoutLeader
          # The operator also reports volumes that no storage node reports; storage nodes keep reporting while the
          # operator is down.
          expr: holdfast_volume_health{state="unavailable"} == 1 or on (volume) max by (volume) (holdfast_replica_leads) == 0
          for: 1m
          labels: { severity: critical }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastvolumewithoutleader
            runbook: docs/operations/monitoring.md#holdfastvolumewithoutleader
            summary: Volume {{ with printf "holdfast_volume_replicas_wanted{volume='%s'}" $labels.volume | query }}{{ . | first | label "name" }} {{ . | first | label "claim" }}{{ else }}{{ $labels.volume }}{{ end }} has no leader and serves no I/O
            description: More than half of its replicas are unreachable. Restart the storage nodes that have them; holdfast explain volume lists them.
        - alert: HoldfastRequestsWait
          expr: holdfast_agent_waiting_seconds > 30
          for: 1m
          labels: { severity: critical }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastrequestswait
            runbook: docs/operations/monitoring.md#holdfastrequestswait
            summary: I/O of volume {{ with printf "holdfast_volume_replicas_wanted{volume='%s'}" $labels.volume | query }}{{ . | first | label "name" }} {{ . | first | label "claim" }}{{ else }}{{ $labels.volume }}{{ end }} has been stalled for {{ $value | printf "%.0f" }} s
            description: Run holdfast explain volume, and check the log of the agent at {{ $labels.instance }}.
        - alert: HoldfastServiceUnserved
          expr: max by (volume) (holdfast_volume_unserved) > 0
          for: 2m
          labels: { severity: critical }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastserviceunserved
            runbook: docs/operations/monitoring.md#holdfastserviceunserved
            summary: No server serves the share, keyspace or store with the volume {{ with printf "holdfast_volume_replicas_wanted{volume='%s'}" $labels.volume | query }}{{ . | first | label "name" }} {{ . | first | label "claim" }}{{ else }}{{ $labels.volume }}{{ end }}
            description: Its clients wait. Run holdfast explain volume to see the cause.
        - alert: HoldfastShareUnserved
          expr: max by (volume) (holdfast_volume_unserved) > 0
          for: 2m
          labels: { severity: critical }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastshareunserved
            runbook: docs/operations/monitoring.md#holdfastshareunserved
            summary: No server serves the share, keyspace or store with the volume {{ with printf "holdfast_volume_replicas_wanted{volume='%s'}" $labels.volume | query }}{{ . | first | label "name" }} {{ . | first | label "claim" }}{{ else }}{{ $labels.volume }}{{ end }}
            description: Its clients wait. Run holdfast explain volume to see the cause.
        - alert: HoldfastServiceRefusing
          expr: max by (kind, name) (holdfast_service_refusing) > 0
          for: 2m
          labels: { severity: critical }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastservicerefusing
            runbook: docs/operations/monitoring.md#holdfastservicerefusing
            summary: The service {{ $labels.kind }}/{{ $labels.name }} refuses requests of its clients
            description: Run holdfast explain {{ $labels.kind }} {{ $labels.name }} to see the cause.
        - alert: HoldfastShareFull
          expr: max by (volume) (1 - holdfast_share_available_bytes / holdfast_share_capacity_bytes) > 0.9
          for: 15m
          labels: { severity: warning }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastsharefull
            runbook: docs/operations/monitoring.md#holdfastsharefull
            summary: The share {{ with printf "holdfast_volume_replicas_wanted{volume='%s'}" $labels.volume | query }}{{ . | first | label "name" }} {{ . | first | label "claim" }}{{ else }}{{ $labels.volume }}{{ end }} is {{ $value | humanizePercentage }} full
            description: Raise the size of its claim, or delete files.
        - alert: HoldfastKeyspaceFull
          expr: max by (volume) (holdfast_keyspace_used_bytes / holdfast_keyspace_quota_bytes) > 0.8
          for: 10m
          labels: { severity: warning }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastkeyspacefull
            runbook: docs/operations/monitoring.md#holdfastkeyspacefull
            summary: The keyspace {{ with printf "holdfast_volume_replicas_wanted{volume='%s'}" $labels.volume | query }}{{ . | first | label "name" }} {{ . | first | label "claim" }}{{ else }}{{ $labels.volume }}{{ end }} is {{ $value | humanizePercentage }} full
            description: Raise the size of its Keyspace, or compact its history.
        - alert: HoldfastS3StoreFull
          expr: >-
            max by (store) (holdfast_s3_used_bytes / holdfast_s3_size_bytes) > 0.85
            or max by (store) (holdfast_s3_index_used_bytes / holdfast_s3_index_quota_bytes) > 0.7
          for: 15m
          labels: { severity: warning }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfasts3storefull
            runbook: docs/operations/monitoring.md#holdfasts3storefull
            summary: The S3 store {{ $labels.store }} is {{ $value | humanizePercentage }} full
            description: Raise the size of its S3Store, or delete objects and their older versions.
        - alert: HoldfastS3Errors
          expr: sum by (store) (rate(holdfast_s3_requests_total{status=~"500|503"}[5m])) / sum by (store) (rate(holdfast_s3_requests_total[5m])) > 0.01
          for: 10m
          labels: { severity: warning }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfasts3errors
            runbook: docs/operations/monitoring.md#holdfasts3errors
            summary: The S3 store {{ $labels.store }} fails {{ $value | humanizePercentage }} of its requests
            description: Run holdfast explain, and read the logs of its servers.
        - alert: HoldfastTableStoreFull
          expr: max by (name) (holdfast_service_fill_ratio{kind="tables"}) > 0.85
          for: 15m
          labels: { severity: warning }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfasttablestorefull
            runbook: docs/operations/monitoring.md#holdfasttablestorefull
            summary: A part of the table store {{ $labels.name }} is {{ $value | humanizePercentage }} full
            description: Raise the size of its TableStore, or delete items, indexes or tables.
        - alert: HoldfastTableErrors
          expr: >-
            sum by (name) (rate(holdfast_service_requests_total{kind="tables", code=~"InternalServerError|ThrottlingException"}[5m]))
            / sum by (name) (rate(holdfast_service_requests_total{kind="tables"}[5m])) > 0.01
          for: 10m
          labels: { severity: warning }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfasttableerrors
            runbook: docs/operations/monitoring.md#holdfasttableerrors
            summary: The table store {{ $labels.name }} fails or throttles {{ $value | humanizePercentage }} of its requests
            description: Run holdfast explain, and read the logs of its servers.
        - alert: HoldfastVolumeDegraded
          expr: holdfast_volume_replicas_healthy < holdfast_volume_replicas_wanted
          for: 15m
          labels: { severity: warning }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastvolumedegraded
            runbook: docs/operations/monitoring.md#holdfastvolumedegraded
            summary: Volume {{ $labels.name }} {{ $labels.claim }} has {{ $value }} up-to-date replicas, fewer than desired
            description: If a storage node stays unavailable for nodeLossTimeout, its replica is recreated on another one with enough space.
        - alert: HoldfastCopyStopped
          expr: max by (volume, instance) (holdfast_replica_stopped) > 0
          for: 5m
          labels: { severity: warning }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastcopystopped
            runbook: docs/operations/monitoring.md#holdfastcopystopped
            summary: The replica of volume {{ with printf "holdfast_volume_replicas_wanted{volume='%s'}" $labels.volume | query }}{{ . | first | label "name" }} {{ . | first | label "claim" }}{{ else }}{{ $labels.volume }}{{ end }} on {{ with printf "holdfast_node_build_info{instance='%s'}" $labels.instance | query }}{{ . | first | label "node" }}{{ else }}{{ $labels.instance }}{{ end }} has stopped
            description: Run holdfast explain volume to see the cause.
        - alert: HoldfastDataLost
          expr: max by (volume) (holdfast_replica_lost_slots) > 0
          labels: { severity: critical }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastdatalost
            runbook: docs/operations/monitoring.md#holdfastdatalost
            summary: Volume {{ with printf "holdfast_volume_replicas_wanted{volume='%s'}" $labels.volume | query }}{{ . | first | label "name" }} {{ . | first | label "claim" }}{{ else }}{{ $labels.volume }}{{ end }} has lost data
            description: Some blocks exist on no replica, and reading them fails. Restore them from a backup.
        - alert: HoldfastDiskFailed
          expr: holdfast_disk_failed > 0
          labels: { severity: critical }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastdiskfailed
            runbook: docs/operations/monitoring.md#holdfastdiskfailed
            summary: The disk of {{ with printf "holdfast_node_build_info{instance='%s'}" $labels.instance | query }}{{ . | first | label "node" }}{{ else }}{{ $labels.instance }}{{ end }} has failed
            description: A quorum may need its replicas. Keep the disk until holdfast explain node advises to replace it.
        - alert: HoldfastDiskCorruption
          expr: increase(holdfast_disk_corrupt_blocks_total[1h]) + increase(holdfast_disk_corrupt_log_segments_total[1h]) > 0
          labels: { severity: warning }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastdiskcorruption
            runbook: docs/operations/monitoring.md#holdfastdiskcorruption
            summary: The disk of {{ with printf "holdfast_node_build_info{instance='%s'}" $labels.instance | query }}{{ . | first | label "node" }}{{ else }}{{ $labels.instance }}{{ end }} returned corrupt data
            description: Corrupt blocks are repaired from other replicas or from memory. Replace the disk if this happens again.
        - alert: HoldfastDiskFull
          expr: (holdfast_disk_used_bytes + holdfast_disk_reserved_bytes) / holdfast_disk_capacity_bytes > 0.85
          for: 15m
          labels: { severity: warning }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastdiskfull
            runbook: docs/operations/monitoring.md#holdfastdiskfull
            summary: The disk of {{ with printf "holdfast_node_build_info{instance='%s'}" $labels.instance | query }}{{ . | first | label "node" }}{{ else }}{{ $labels.instance }}{{ end }} is {{ $value | humanizePercentage }} full
            description: Add storage nodes, or delete volumes.
        - alert: HoldfastMetadataWithoutLeader
          expr: max by (namespace) (holdfast_metadata_leads) == 0
          for: 5m
          labels: { severity: warning }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastmetadatawithoutleader
            runbook: docs/operations/monitoring.md#holdfastmetadatawithoutleader
            summary: The metadata plane has no leader
            description: Volumes stay available, but none can be created, deleted or resized. Start the storage nodes that are missing.
        - alert: HoldfastBackupOld
          expr: max by (claim, schedule) (holdfast_backup_overdue) > 0
          for: 1m
          labels: { severity: critical }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastbackupold
            runbook: docs/operations/monitoring.md#holdfastbackupold
            summary: The claim {{ $labels.claim }} has missed two backups of the schedule {{ $labels.schedule }}
            description: Run kubectl get volumebackups --output wide in its namespace to see the cause.
        - alert: HoldfastBackupStoreUnusable
          expr: max by (store) (holdfast_backup_store_ready) == 0
          for: 15m
          labels: { severity: warning }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastbackupstoreunusable
            runbook: docs/operations/monitoring.md#holdfastbackupstoreunusable
            summary: The BackupStore {{ $labels.store }} cannot be used
            description: No backups are made or restored. Run kubectl get backupstores --output wide to see the cause.
        - alert: HoldfastBackupStoreDegraded
          expr: max by (store) (holdfast_backup_store_degraded) > 0
          for: 15m
          labels: { severity: warning }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastbackupstoredegraded
            runbook: docs/operations/monitoring.md#holdfastbackupstoredegraded
            summary: The BackupStore {{ $labels.store }} has damaged backups, or its daily check fails
            description: Run kubectl describe backupstore to see which.
        - alert: HoldfastRestoreTestFailed
          expr: max by (claim, schedule) (holdfast_backup_restore_test_failed) > 0
          labels: { severity: critical }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastrestoretestfailed
            runbook: docs/operations/monitoring.md#holdfastrestoretestfailed
            summary: The last restore test of the claim {{ $labels.claim }} has failed
            description: Run kubectl describe volumebackupschedule {{ $labels.schedule }} in its namespace to see the cause.
        - alert: HoldfastMirrorBehind
          expr: max by (mirror) (holdfast_mirror_lag_seconds) > 3 * max by (mirror) (holdfast_mirror_interval_seconds)
          for: 1m
          labels: { severity: critical }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastmirrorbehind
            runbook: docs/operations/monitoring.md#holdfastmirrorbehind
            summary: This site has had no new point of the mirror {{ $labels.mirror }} for three intervals
            description: Run kubectl holdfast explain mirror {{ $labels.mirror }} at both sites to see the cause.
        - alert: HoldfastMirrorDiverged
          expr: max by (mirror) (holdfast_mirror_diverged) > 0
          labels: { severity: critical }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastmirrordiverged
            runbook: docs/operations/monitoring.md#holdfastmirrordiverged
            summary: This site has writes that the primary of the mirror {{ $labels.mirror }} lacks
            description: Run kubectl holdfast explain mirror {{ $labels.mirror }} to see where they are kept, and how to go on.
        - alert: HoldfastOperatorErrors
          expr: increase(holdfast_operator_reconcile_errors_total[15m]) > 10
          for: 15m
          labels: { severity: warning }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastoperatorerrors
            runbook: docs/operations/monitoring.md#holdfastoperatorerrors
            summary: Operator reconciliation is failing
            description: Check the log of the operator. Volumes stay available, but changes to clusters and volumes are delayed.
        - alert: HoldfastOperatorAway
          expr: absent(holdfast_operator_leading == 1)
          for: 15m
          labels: { severity: warning }
          annotations:
            runbook_url: https://docs.example.com/holdfast/operations/monitoring.md#holdfastoperatoraway
            runbook: docs/operations/monitoring.md#holdfastoperatoraway
            summary: No operator is active
            description: Volumes stay available, but changes to clusters and volumes are not carried out. Check the pods of the Deployment holdfast-operator.
---
# Source: holdfast/templates/monitoring/scrape.yaml
# Selects the operator, and the storage nodes of every StorageCluster.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: holdfast
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
    release: prometheus
spec:
  namespaceSelector:
    any: true
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
    # The console has no metrics.
    matchExpressions:
      - { key: app.kubernetes.io/component, operator: NotIn, values: [console] }
  endpoints:
    - port: http
      interval: 30s
---
# Source: holdfast/templates/local-disks.yaml
# The operator offers the disks of Kubernetes nodes to storage nodes as PersistentVolumes. A claim of any other namespace
# would get a raw device or a directory of the node. Kept when the release is uninstalled, as those PersistentVolumes are.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-local-disks
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/resource-policy: keep
spec:
  failurePolicy: Fail
  paramKind: {apiVersion: storage.k8s.io/v1, kind: StorageClass}
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [persistentvolumeclaims]}
  matchConditions:
    # A claim that exists can still be changed and deleted.
    - name: sets-class
      expression: >-
        oldObject == null || object.spec.?storageClassName != oldObject.spec.?storageClassName ||
        object.metadata.?annotations[?'volume.beta.kubernetes.io/storage-class'] !=
        oldObject.metadata.?annotations[?'volume.beta.kubernetes.io/storage-class']
  validations:
    - expression: >-
        request.namespace == params.metadata.labels['holdfast.dev/cluster-namespace'] ||
        (params.metadata.name != object.spec.?storageClassName.orValue('') &&
        params.metadata.name != object.metadata.?annotations[?'volume.beta.kubernetes.io/storage-class'].orValue(''))
      message: this StorageClass has the disks of Holdfast's storage nodes; choose a class of the driver csi.holdfast.dev
---
# Source: holdfast/templates/local-disks.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: holdfast-local-disks
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/resource-policy: keep
spec:
  policyName: holdfast-local-disks
  validationActions: [Deny]
  paramRef:
    parameterNotFoundAction: Allow
    selector:
      matchLabels: {app.kubernetes.io/managed-by: holdfast-operator, app.kubernetes.io/component: disk}
---
# Source: holdfast/templates/volumeattributesclass.yaml
apiVersion: storage.k8s.io/v1
kind: VolumeAttributesClass
metadata:
  name: silver
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
driverName: csi.holdfast.dev
parameters:
  holdfast.dev/maxReadIops: "2000"
---
# Source: holdfast/templates/tests/volume.yaml
# `helm test`: creates a volume for a claim; a pod writes to it and compares the data that it reads back.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: holdfast-test
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  storageClassName: holdfast
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 64Mi
---
# Source: holdfast/templates/tests/volume.yaml
apiVersion: v1
kind: Pod
metadata:
  name: holdfast-test
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  securityContext:
    runAsNonRoot: true
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: test
      image: holdfast:0.2.0
      imagePullPolicy: IfNotPresent
      command: [/bin/sh, -ec]
      # Direct I/O bypasses the page cache, so the compared data comes from the volume.
      args:
        - |
          dd if=/dev/urandom of=/tmp/data bs=1M count=16 status=none
          dd if=/tmp/data of=/volume/data bs=1M oflag=direct conv=fsync status=none
          dd if=/volume/data of=/tmp/back bs=1M iflag=direct status=none
          cmp /tmp/data /tmp/back
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - name: volume
          mountPath: /volume
        - name: tmp
          mountPath: /tmp
  volumes:
    - name: volume
      persistentVolumeClaim:
        claimName: holdfast-test
    - name: tmp
      emptyDir: {}
