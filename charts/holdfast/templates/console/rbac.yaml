{{- if (.Values.console).enabled }}
{{- $cluster := splitList "/" (include "holdfast.console.cluster" .) }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-console
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
---
# The console changes no object by itself: it sends each change with the token of the user who is logged in.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-console
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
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
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-console
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-console
subjects:
  - kind: ServiceAccount
    name: holdfast-console
    namespace: {{ .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-console
  namespace: {{ first $cluster }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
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
    resourceNames: [{{ last $cluster }}-csi-controller-tls]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-console
  namespace: {{ first $cluster }}
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-console
subjects:
  - kind: ServiceAccount
    name: holdfast-console
    namespace: {{ .Release.Namespace }}
---
# For users: to see everything, or with a RoleBinding one namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-console-viewer
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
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
# For users: to see and do everything, or with a RoleBinding what concerns the claims of one namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-console-admin
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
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
# `kubectl holdfast ui` logs in with a token of this account, because most administrators have a certificate and no token.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-console-admin
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-console-admin
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-console-admin
subjects:
  - kind: ServiceAccount
    name: holdfast-console-admin
    namespace: {{ .Release.Namespace }}
{{- end }}
