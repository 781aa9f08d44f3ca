# Permissions of the CSI controller and its sidecars. They are kept when the release is uninstalled, because pods with
# volumes can move to another Kubernetes node only with them. The operator binds these roles to the service account of the
# StorageCluster that serves pods. Storage nodes, agents and the CSI node plugin have no access to the Kubernetes API.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-csi-controller
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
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
# Bound only in the namespace of the StorageCluster: the driver publishes free capacity there, owned by the Deployment, and
# the sidecars keep their leases there.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-csi-controller-namespaced
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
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
