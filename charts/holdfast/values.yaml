# Container image of all Holdfast processes.
image:
  # Name of the image, with its registry.
  repository: holdfast
  # Tag of the image. Default: the appVersion of the chart.
  tag: ""
  # When Kubernetes pulls the image.
  pullPolicy: IfNotPresent

# Secrets with the credentials for image registries, such as `[{name: my-registry}]`. They must exist in the namespace
# of the release and in that of each StorageCluster.
imagePullSecrets: []

# Images of the Kubernetes CSI sidecars, which run in the pods of the CSI controller.
sidecars:
  # Creates and deletes volumes for claims.
  provisioner:
    image: registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
  # Attaches volumes to the Kubernetes nodes of their pods.
  attacher:
    image: registry.k8s.io/sig-storage/csi-attacher:v4.13.0
  # Grows volumes.
  resizer:
    image: registry.k8s.io/sig-storage/csi-resizer:v2.3.0
  # Takes snapshots. Runs only if the VolumeSnapshot CRDs are installed (see `snapshotController`).
  snapshotter:
    image: registry.k8s.io/sig-storage/csi-snapshotter:v8.6.0

# The operator, which creates and manages the storage nodes and the CSI driver. Volumes stay available without it.
operator:
  # Number of pods. One is active; the others are on standby and wait for its lease. With two, pods with volumes also move
  # away from a Kubernetes node that died if the active operator was there.
  replicas: 2
  # Log filter in the syntax of RUST_LOG, such as `info` or `holdfast_operator=debug,info`.
  log: info
  # Priority class of the pods.
  priorityClassName: system-cluster-critical
  # Resource requests and limits of the container.
  resources:
    requests:
      cpu: 50m
      memory: 64Mi
    limits:
      memory: 256Mi
  # Labels that a Kubernetes node needs to run the pods.
  nodeSelector: {}
  # Tolerations of the pods, for Kubernetes nodes with taints.
  tolerations: []
  # Affinity of the pods. If empty, each runs on another Kubernetes node if possible.
  affinity: {}
  # Annotations of the pods.
  podAnnotations: {}
  # Namespaces that may have a StorageCluster, in addition to the namespace of the release. If empty, every namespace
  # may have one, and the operator can change Secrets and workloads in all namespaces; otherwise only in the listed
  # ones.
  namespaces: []

# The CSI driver, which provides volumes for pods.
csi:
  # Root directory of the kubelet, the same on every Kubernetes node.
  kubeletDir: /var/lib/kubelet
  # The StorageCluster that provides volumes for pods, as NAMESPACE/NAME. Default: the oldest one. A Kubernetes cluster
  # has one driver csi.holdfast.dev, so only one StorageCluster can serve pods.
  cluster: ""

# The console in the browser; see docs/guides/console.md. Its pod has the node selector and the tolerations of the
# operator.
console:
  # Whether the chart runs it.
  enabled: false
  # The StorageCluster that it shows, as NAMESPACE/NAME; the namespace must exist. Default: `csi.cluster`, or else
  # `cluster.name` in the namespace of the release.
  storageCluster: ""
  # Resource requests and limits of the container.
  resources:
    requests:
      cpu: 10m
      memory: 64Mi
    limits:
      memory: 256Mi
  ingress:
    # Whether the chart creates an Ingress for it, always with TLS.
    enabled: false
    # Its host name; required.
    host: ""
    # Its IngressClass. Default: that of the cluster.
    className: ""
    # The Secret with the certificate of the host. Default: the certificate of the ingress controller.
    tlsSecret: ""
    # Annotations of the Ingress, such as those for cert-manager.
    annotations: {}

# OpenShift, which admits pods by SecurityContextConstraints.
openshift:
  # Whether the chart allows the pods of Holdfast to run, by bindings to ClusterRoles of OpenShift.
  enabled: false
  # The StorageClusters whose pods are allowed, as NAMESPACE/NAME. Default: `cluster.name` in the namespace of the
  # release.
  storageClusters: []

# A StorageCluster that the operator creates once, in the namespace of the release. It is kept when the release is
# uninstalled. To change it later, edit the StorageCluster object; changes here have no effect on it.
cluster:
  # Whether the operator creates it.
  create: false
  # Name of the StorageCluster. Pod names begin with it.
  name: main
  # Spec of the StorageCluster; see docs/reference/storagecluster.md.
  spec:
    members:
      replicas: 3
    storage:
      volumeClaimTemplate:
        size: 100Gi

# Storage classes. Claims select one by its name. Only the name is required; the defaults below are those of every
# class in the list. Kubernetes does not allow changes of a class: add another one.
storageClasses:
  # Name of the storage class.
  - name: holdfast
    # Whether claims without a storage class use this one.
    default: false
    # Whether the data is deleted with the claim (Delete) or kept (Retain).
    reclaimPolicy: Delete
    # WaitForFirstConsumer places one replica on the node of the first pod.
    volumeBindingMode: WaitForFirstConsumer
    # Whether claims can grow.
    allowVolumeExpansion: true
    # File system of new volumes.
    fsType: ext4
    # Parameters of docs/reference/storageclass.md, such as `{holdfast.dev/replicas: "3"}`.
    parameters: {}
    # Options for mount, such as `[noatime]`.
    mountOptions: []

# VolumeAttributesClasses, with which claims change the number of replicas and the QoS limits of a volume in use.
# The parameters are described in docs/reference/storageclass.md. Needs Kubernetes 1.34 or later. For example:
#   - name: gold
#     parameters: {holdfast.dev/replicas: "3", holdfast.dev/maxReadIops: none, holdfast.dev/maxWriteIops: none}
#   - name: silver
#     parameters: {holdfast.dev/replicas: "3", holdfast.dev/maxReadIops: "2000", holdfast.dev/maxWriteIops: "1000"}
#   - name: bronze
#     parameters: {holdfast.dev/replicas: "2", holdfast.dev/maxReadIops: "500", holdfast.dev/maxWriteIops: "250"}
volumeAttributesClasses: []

# The VolumeSnapshot CRDs and the snapshot-controller of Kubernetes, which serve all CSI drivers.
snapshotController:
  # Whether the chart installs them. Needed only if the Kubernetes cluster does not have them yet.
  install: false
  # Image of the snapshot-controller.
  image: registry.k8s.io/sig-storage/snapshot-controller:v8.6.0

# The PodDisruptionBudget of the operator.
podDisruptionBudget:
  # Whether the chart creates it, if the operator has more than one replica. The operator manages the budgets of storage
  # nodes; see `disruption` in docs/reference/storagecluster.md.
  enabled: true

# The NetworkPolicy of the operator.
networkPolicy:
  # Whether the chart creates it. It allows ingress only on the ports for enrollment (7723) and metrics (7722).
  enabled: false

# Objects for the Prometheus operator, whose CRDs must be installed, and a dashboard for Grafana.
monitoring:
  # Labels by which the Prometheus operator selects these objects.
  labels: {}
  scrape:
    # Whether the chart creates a ServiceMonitor and a PodMonitor.
    enabled: false
    # Time between two scrapes.
    interval: 30s
  rules:
    # Whether the chart creates a PrometheusRule with alerts.
    enabled: false
    # URL of the directory `docs` of this version, where the people on call can read it. Each alert then has a
    # `runbook_url`. Without it, the annotation `runbook` has the path of the page only.
    docsUrl: ""
    # Whether an alert that was renamed also fires under its former name. Turn it off once no route needs that.
    formerAlertNames: true
  dashboard:
    # Whether the chart creates a ConfigMap with a dashboard for Grafana. This needs no CRDs.
    enabled: false
    # Labels by which the sidecar of Grafana selects the ConfigMap. The default is that of kube-prometheus-stack.
    labels: {grafana_dashboard: "1"}
    # Annotations of the ConfigMap, such as `{grafana_folder: Storage}`.
    annotations: {}
