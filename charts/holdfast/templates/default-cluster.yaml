{{- if .Values.cluster.create }}
# The StorageCluster is not an object of the release: Helm cannot install an object together with its CRD, and
# uninstalling must not delete the storage. The operator creates it if it does not exist, and never changes it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: holdfast-default-cluster
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
data:
  cluster.yaml: |
    apiVersion: holdfast.dev/v1alpha1
    kind: StorageCluster
    metadata:
      name: {{ .Values.cluster.name }}
      namespace: {{ .Release.Namespace }}
    spec:
      {{- include "holdfast.clusterSpec" . | nindent 6 }}
{{- end }}
