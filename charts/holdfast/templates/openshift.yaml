{{- if (.Values.openshift).enabled }}
{{- $clusters := .Values.openshift.storageClusters | default (list (printf "%s/%s" .Release.Namespace .Values.cluster.name)) }}
# OpenShift admits a pod only if its service account may use a SecurityContextConstraints that allows what the pod asks
# for. The ClusterRoles are those of OpenShift. Operator, CSI controller and snapshot-controller run as a fixed user
# without privileges.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-nonroot
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:openshift:scc:nonroot-v2
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: {{ .Release.Namespace }}
  {{- if (.Values.console).enabled }}
  - kind: ServiceAccount
    name: holdfast-console
    namespace: {{ .Release.Namespace }}
  {{- end }}
  {{- if .Values.snapshotController.install }}
  - kind: ServiceAccount
    name: snapshot-controller
    namespace: {{ .Release.Namespace }}
  {{- end }}
{{- range $clusters }}
{{- $parts := splitList "/" . }}
{{- $namespace := first $parts }}
{{- $name := last $parts }}
{{- range $role, $accounts := dict "privileged" (list "agent" "csi-node" "nodes" "shares" "keyspaces" "s3" "tables") "nonroot-v2" (list "csi-controller") }}
---
# For a StorageCluster. Kept when the release is uninstalled, because volumes stay in use and their pods can restart.
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-{{ $role }}
  namespace: {{ $namespace }}
  labels:
    {{- include "holdfast.labels" $ | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:openshift:scc:{{ $role }}
subjects:
  {{- range $accounts }}
  - kind: ServiceAccount
    name: {{ $name }}-{{ . }}
    namespace: {{ $namespace }}
  {{- end }}
  {{- if eq $role "nonroot-v2" }}
  # The movers of BackupStores, unless they name another account.
  - kind: ServiceAccount
    name: default
    namespace: {{ $namespace }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
