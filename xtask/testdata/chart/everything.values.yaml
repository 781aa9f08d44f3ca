# Every part of the chart that a value turns on.
imagePullSecrets: [{name: registry}]
operator:
  replicas: 2
  podAnnotations: {example: "yes"}
  nodeSelector: {role: system}
  tolerations: [{key: system, operator: Exists}]
  namespaces: [databases]
csi: {cluster: holdfast-system/main}
cluster: {create: true}
console:
  enabled: true
  ingress: {enabled: true, host: storage.example.com, className: nginx, tlsSecret: storage-tls, annotations: {example: "yes"}}
openshift: {enabled: true, storageClusters: [holdfast-system/main, databases/fast]}
volumeAttributesClasses: [{name: silver, parameters: {holdfast.dev/maxReadIops: "2000"}}]
snapshotController: {install: true}
networkPolicy: {enabled: true}
monitoring:
  labels: {release: prometheus}
  scrape: {enabled: true}
  rules: {enabled: true, docsUrl: "https://docs.example.com/holdfast/"}
  dashboard: {enabled: true, annotations: {grafana_folder: Storage}}
