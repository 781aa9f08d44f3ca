apiVersion: v2
name: holdfast
description: Replicated block volumes for Kubernetes
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.32.0-0"
keywords: [storage, csi, block, replication]
