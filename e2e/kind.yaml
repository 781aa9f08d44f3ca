# One control plane and three workers. `nodes` comes last: `cargo xtask cluster up --workers` appends to it.
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
networking:
  kubeProxyMode: nftables
# The kubelets take seconds instead of up to minutes to report an attached volume, to bring a changed Secret to a pod, and to
# restart a container that was killed again. The lanes would otherwise mostly wait for that.
kubeadmConfigPatches:
- |
  kind: KubeletConfiguration
  nodeStatusUpdateFrequency: 2s
  nodeStatusReportFrequency: 5m
  syncFrequency: 10s
  # It is on by default from Kubernetes 1.35 on.
  featureGates:
    KubeletCrashLoopBackOffMax: true
  crashLoopBackOff:
    maxContainerRestartPeriod: 5s
nodes:
- role: control-plane
- role: worker
- role: worker
- role: worker
