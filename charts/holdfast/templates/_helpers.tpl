{{- define "holdfast.labels" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{- define "holdfast.operator.selector" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/component: operator
{{- end }}

{{- define "holdfast.console.selector" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/component: console
{{- end }}

{{/* The StorageCluster of the console, as NAMESPACE/NAME. */}}
{{- define "holdfast.console.cluster" -}}
{{ .Values.console.storageCluster | default .Values.csi.cluster | default (printf "%s/%s" .Release.Namespace .Values.cluster.name) }}
{{- end }}

{{- define "holdfast.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "holdfast.restricted" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities:
  drop: [ALL]
{{- end }}

{{/* `cluster.spec`. Helm merges the default claim into any storage, and a StorageCluster has only one kind. */}}
{{- define "holdfast.clusterSpec" -}}
{{- $spec := deepCopy .Values.cluster.spec }}
{{- if or ($spec.storage).devices ($spec.storage).hostPath }}
{{- $_ := unset $spec.storage "volumeClaimTemplate" }}
{{- end }}
{{- toYaml $spec }}
{{- end }}
