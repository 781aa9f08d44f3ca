apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-operator
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-operator
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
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
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-operator
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-operator
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: {{ .Release.Namespace }}
---
# Permissions for the objects of a StorageCluster, a Keyspace, a TableStore or a BucketClaim, in its namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-operator-namespaced
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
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
{{- if .Values.operator.namespaces }}
{{- range append .Values.operator.namespaces .Release.Namespace | uniq | sortAlpha }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-operator-namespaced
  namespace: {{ . }}
  labels:
    {{- include "holdfast.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-operator-namespaced
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: {{ $.Release.Namespace }}
{{- end }}
{{- else }}
---
# Binds the role in all namespaces, because operator.namespaces does not restrict the namespaces of StorageClusters.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-operator-namespaced
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-operator-namespaced
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: {{ .Release.Namespace }}
{{- end }}
---
# For leader election among several operators.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-operator
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch, create, patch, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-operator
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-operator
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: {{ .Release.Namespace }}
---
# To notice when the kubelet of a Kubernetes node falls silent.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-operator
  namespace: kube-node-lease
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-operator
  namespace: kube-node-lease
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-operator
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: {{ .Release.Namespace }}
