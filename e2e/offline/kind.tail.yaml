# Appended to ../kind.yaml, which has none of these keys: a kubelet on cgroup v1, and sandboxes on a host that may not
# lower oom_score_adj. Statistics of all containers every second would take a quarter of a processor.
kubeadmConfigPatches:
- |
  kind: KubeletConfiguration
  failCgroupV1: false
containerdConfigPatches:
- |-
  [plugins."io.containerd.grpc.v1.cri"]
    restrict_oom_score_adj = true
  [plugins."io.containerd.cri.v1.runtime"]
    stats_collect_period = "60s"
