{{- if .Values.monitoring.scrape.enabled }}
# Selects the operator, and the storage nodes of every StorageCluster.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: holdfast
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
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
      interval: {{ .Values.monitoring.scrape.interval }}
---
# Selects pods by label, because the processes that run on every Kubernetes node have no Service.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: holdfast
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
    {{- with .Values.monitoring.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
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
      interval: {{ .Values.monitoring.scrape.interval }}
{{- end }}
