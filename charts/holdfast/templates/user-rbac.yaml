# Kubernetes adds these rules to its roles `view`, `edit` and `admin`. No role may create a VolumeMirror, because that can
# fence the pods of another Kubernetes cluster, or a VolumeBackup, because that can read the backups of one.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-view
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [holdfast.dev]
    resources: [bucketclaims, keyspaces, tablestores, volumebackups, volumebackupschedules, volumemirrors, volumereverts, volumesnapshotschedules]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-admin
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [holdfast.dev]
    resources: [bucketclaims, keyspaces, tablestores, volumebackupschedules, volumereverts, volumesnapshotschedules]
    verbs: [create, update, patch, delete, deletecollection]
