---
# Source: holdfast/templates/operator/deployment.yaml
# Some Kubernetes clusters, such as those of GKE, admit pods with this priority class only in a namespace with a quota for
# it. Elsewhere the quota has no effect.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
spec:
  hard:
    pods: "1000000"
  scopeSelector:
    matchExpressions:
      - scopeName: PriorityClass
        operator: In
        values: [system-cluster-critical]
---
# Source: holdfast/templates/operator/disruption.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
      app.kubernetes.io/component: operator
---
# Source: holdfast/templates/operator/rbac.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
---
# Source: holdfast/templates/storageclass.yaml
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: holdfast
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    storageclass.kubernetes.io/is-default-class: "false"
provisioner: csi.holdfast.dev
reclaimPolicy: Delete
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
parameters:
  csi.storage.k8s.io/fstype: ext4
---
# Source: holdfast/templates/csi-rbac.yaml
# Permissions of the CSI controller and its sidecars. They are kept when the release is uninstalled, because pods with
# volumes can move to another Kubernetes node only with them. The operator binds these roles to the service account of the
# StorageCluster that serves pods. Storage nodes, agents and the CSI node plugin have no access to the Kubernetes API.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-csi-controller
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/resource-policy: keep
rules:
  # For the CSI driver, which creates a Volume object for each CSI volume.
  - apiGroups: [holdfast.dev]
    resources: [volumes]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [holdfast.dev]
    resources: [volumes/status]
    verbs: [get]
  # To find the storage node that runs on the Kubernetes node of a pod.
  - apiGroups: [holdfast.dev]
    resources: [storagenodes]
    verbs: [list]
  # To restore claims from VolumeBackups, and for snapshots of a class with holdfast.dev/store.
  - apiGroups: [holdfast.dev]
    resources: [volumebackups]
    verbs: [get, list, create, delete]
  # For the sidecars.
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, patch, update]
  - apiGroups: [""]
    resources: [persistentvolumeclaims/status]
    verbs: [patch, update]
  - apiGroups: [""]
    resources: [events]
    verbs: [list, watch, create, patch, update]
  - apiGroups: [""]
    resources: [nodes, pods]
    verbs: [get, list, watch]
  - apiGroups: [storage.k8s.io]
    resources: [csinodes, storageclasses, volumeattributesclasses]
    verbs: [get, list, watch]
  - apiGroups: [storage.k8s.io]
    resources: [volumeattachments]
    verbs: [get, list, watch, patch, update]
  - apiGroups: [storage.k8s.io]
    resources: [volumeattachments/status]
    verbs: [patch]
  # For the snapshotter, and for the provisioner when it creates a volume from a snapshot.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotclasses]
    verbs: [get, list, watch]
  # The provisioner adds a finalizer to a snapshot while it creates a volume from it.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [get, list, watch, update]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents]
    verbs: [get, list, watch, patch, update]
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotcontents/status]
    verbs: [patch, update]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotclasses]
    verbs: [get, list, watch]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotcontents]
    verbs: [get, list, watch, patch, update]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotcontents/status]
    verbs: [patch, update]
---
# Source: holdfast/templates/csi-rbac.yaml
# Bound only in the namespace of the StorageCluster: the driver publishes free capacity there, owned by the Deployment, and
# the sidecars keep their leases there.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-csi-controller-namespaced
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/resource-policy: keep
rules:
  - apiGroups: [storage.k8s.io]
    resources: [csistoragecapacities]
    verbs: [get, list, watch, create, patch, update, delete]
  # For leader election: only one of several controllers is active.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch, create, patch, update, delete]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get]
  - apiGroups: [apps]
    resources: [replicasets]
    verbs: [get]
---
# Source: holdfast/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
rules:
  - apiGroups: [holdfast.dev]
    resources: [storageclusters]
    verbs: [get, list, watch, create, patch, update]
  - apiGroups: [holdfast.dev]
    resources: [volumes, storagenodes, storagedisks]
    verbs: [get, list, watch, create, patch, update, delete]
  - apiGroups: [holdfast.dev]
    resources: [storageclusters/status, volumes/status, storagenodes/status, storagedisks/status]
    verbs: [get, patch, update]
  - apiGroups: [holdfast.dev]
    resources: [storageclusters/finalizers, volumes/finalizers, storagenodes/finalizers, storagedisks/finalizers]
    verbs: [update]
  - apiGroups: [holdfast.dev]
    resources: [volumebackupschedules, volumesnapshotschedules]
    verbs: [get, list, watch]
  # Stores of backups, and backups, get their identifiers as annotations. The others get a finalizer.
  - apiGroups: [holdfast.dev]
    resources: [backupstores, volumemirrors, volumereverts, keyspaces, s3stores, bucketclaims, tablestores]
    verbs: [get, list, watch, patch]
  - apiGroups: [holdfast.dev]
    resources: [volumebackups]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [holdfast.dev]
    resources: [backupstores/status, volumebackups/status, volumebackupschedules/status, volumemirrors/status, keyspaces/status, s3stores/status, bucketclaims/status, tablestores/status]
    verbs: [patch]
  - apiGroups: [holdfast.dev]
    resources: [volumereverts/status, volumesnapshotschedules/status]
    verbs: [patch]
  # To find the snapshot that a VolumeBackup or a VolumeRevert names.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots, volumesnapshotcontents]
    verbs: [get]
  # To reconcile a StorageCluster when its workloads change, and to find the pods that use a Volume. Permissions to
  # change these objects are in the namespaced role below.
  - apiGroups: [apps]
    resources: [statefulsets, daemonsets, deployments]
    verbs: [list, watch]
  # Pods are deleted on Kubernetes nodes that died, so that they start elsewhere (spec.disruption.podFailover).
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, delete]
  # To find the volumes of these pods, and the claims that a schedule selects.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list]
  # To reconcile a Keyspace, an S3Store, a TableStore or a VolumeMirror when one of its claims or Services changes.
  - apiGroups: [""]
    resources: [persistentvolumeclaims, services]
    verbs: [list, watch]
  # To mark such a node and its pods as not ready, and its fenced volumes as not in use.
  - apiGroups: [""]
    resources: [nodes/status, pods/status]
    verbs: [patch]
  - apiGroups: [storage.k8s.io]
    resources: [csidrivers]
    verbs: [get, create, patch, delete]
  # Used only if the VolumeSnapshot CRDs are installed.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshotclasses]
    verbs: [get, create, patch, delete]
  - apiGroups: [groupsnapshot.storage.k8s.io]
    resources: [volumegroupsnapshotclasses]
    verbs: [get, create, patch, delete]
  # Nodes and PersistentVolumes for StorageClusters with devices or hostPath. PersistentVolumes behind claims are also
  # patched, so that they are kept when the claims are deleted.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, create, patch, delete, deletecollection]
  - apiGroups: [storage.k8s.io]
    resources: [storageclasses]
    verbs: [get, create, patch, delete]
  # To reconcile a Volume when it is attached or detached.
  - apiGroups: [storage.k8s.io]
    resources: [volumeattachments]
    verbs: [get, list, watch]
  # The operator can bind only the two roles of csi-rbac.yaml.
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterrolebindings]
    verbs: [get, create, patch, delete]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterroles]
    verbs: [bind]
    resourceNames: [holdfast-csi-controller, holdfast-csi-controller-namespaced]
  # To verify the token of an agent or storage node that enrolls, and to learn its pod.
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
---
# Source: holdfast/templates/operator/rbac.yaml
# Permissions for the objects of a StorageCluster, a Keyspace, a TableStore or a BucketClaim, in its namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-operator-namespaced
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
rules:
  - apiGroups: [apps]
    resources: [statefulsets, daemonsets, deployments]
    verbs: [get, list, watch, create, patch, update, delete]
  - apiGroups: [""]
    resources: [services, serviceaccounts]
    verbs: [get, create, patch, delete]
  # Without list and watch, so only by name: certificates, the certificate authority, and the record of the bootstrap.
  - apiGroups: [""]
    resources: [configmaps, secrets]
    verbs: [get, create, patch, delete]
  - apiGroups: [""]
    resources: [resourcequotas]
    verbs: [get, create, patch, delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, create, patch, delete]
  # The operator restarts storage nodes and agents one by one by deleting their pods. It deletes claims with
  # deletionPolicy Delete, and creates claims for the disks of a former installation. It creates and grows those of Keyspaces,
  # S3Stores, TableStores and VolumeMirrors.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, create, patch, delete, deletecollection]
  # For VolumeSnapshotSchedules.
  - apiGroups: [snapshot.storage.k8s.io]
    resources: [volumesnapshots]
    verbs: [list, create, delete]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [rolebindings]
    verbs: [get, create, patch, delete]
---
# Source: holdfast/templates/user-rbac.yaml
# Kubernetes adds these rules to its roles `view`, `edit` and `admin`. No role may create a VolumeMirror, because that can
# fence the pods of another Kubernetes cluster, or a VolumeBackup, because that can read the backups of one.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-view
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - apiGroups: [holdfast.dev]
    resources: [bucketclaims, keyspaces, tablestores, volumebackups, volumebackupschedules, volumemirrors, volumereverts, volumesnapshotschedules]
    verbs: [get, list, watch]
---
# Source: holdfast/templates/user-rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: holdfast-admin
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
  - apiGroups: [holdfast.dev]
    resources: [bucketclaims, keyspaces, tablestores, volumebackupschedules, volumereverts, volumesnapshotschedules]
    verbs: [create, update, patch, delete, deletecollection]
---
# Source: holdfast/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-operator
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: holdfast-system
---
# Source: holdfast/templates/operator/rbac.yaml
# Binds the role in all namespaces, because operator.namespaces does not restrict the namespaces of StorageClusters.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: holdfast-operator-namespaced
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-operator-namespaced
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: holdfast-system
---
# Source: holdfast/templates/operator/rbac.yaml
# For leader election among several operators.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch, create, patch, update]
---
# Source: holdfast/templates/operator/rbac.yaml
# To notice when the kubelet of a Kubernetes node falls silent.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: holdfast-operator
  namespace: kube-node-lease
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch]
---
# Source: holdfast/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-operator
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: holdfast-system
---
# Source: holdfast/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: holdfast-operator
  namespace: kube-node-lease
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: holdfast-operator
subjects:
  - kind: ServiceAccount
    name: holdfast-operator
    namespace: holdfast-system
---
# Source: holdfast/templates/operator/service.yaml
# Agents and storage nodes enroll here: they send the token of their pod's service account, and receive a certificate.
apiVersion: v1
kind: Service
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
    app.kubernetes.io/component: operator
spec:
  selector:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/component: operator
  ports:
    - name: http
      port: 7722
      targetPort: http
    - name: enrollment
      port: 7723
      targetPort: enrollment
---
# Source: holdfast/templates/operator/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-operator
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
    app.kubernetes.io/component: operator
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: holdfast
      app.kubernetes.io/component: operator
  template:
    metadata:
      labels:
        app.kubernetes.io/name: holdfast
        app.kubernetes.io/component: operator
    spec:
      serviceAccountName: holdfast-operator
      priorityClassName: system-cluster-critical
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: operator
          image: holdfast:0.2.0
          imagePullPolicy: IfNotPresent
          command:
            - holdfast-operator
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: RUST_LOG
              value: "info"
            - name: HOLDFAST_IMAGE
              value: holdfast:0.2.0
            - name: HOLDFAST_IMAGE_PULL_POLICY
              value: IfNotPresent
            - name: HOLDFAST_ATTACHER_IMAGE
              value: registry.k8s.io/sig-storage/csi-attacher:v4.13.0
            - name: HOLDFAST_PROVISIONER_IMAGE
              value: registry.k8s.io/sig-storage/csi-provisioner:v6.3.0
            - name: HOLDFAST_RESIZER_IMAGE
              value: registry.k8s.io/sig-storage/csi-resizer:v2.3.0
            - name: HOLDFAST_SNAPSHOTTER_IMAGE
              value: registry.k8s.io/sig-storage/csi-snapshotter:v8.6.0
            - name: HOLDFAST_KUBELET_DIR
              value: /var/lib/kubelet
          ports:
            - name: http
              containerPort: 7722
            - name: enrollment
              containerPort: 7723
          # Tolerates 60 s of failures, so that a slow start on a loaded node does not cause a restart.
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 50m
              memory: 64Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: holdfast
                    app.kubernetes.io/component: operator
---
# Source: holdfast/templates/local-disks.yaml
# The operator offers the disks of Kubernetes nodes to storage nodes as PersistentVolumes. A claim of any other namespace
# would get a raw device or a directory of the node. Kept when the release is uninstalled, as those PersistentVolumes are.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-local-disks
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/resource-policy: keep
spec:
  failurePolicy: Fail
  paramKind: {apiVersion: storage.k8s.io/v1, kind: StorageClass}
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [persistentvolumeclaims]}
  matchConditions:
    # A claim that exists can still be changed and deleted.
    - name: sets-class
      expression: >-
        oldObject == null || object.spec.?storageClassName != oldObject.spec.?storageClassName ||
        object.metadata.?annotations[?'volume.beta.kubernetes.io/storage-class'] !=
        oldObject.metadata.?annotations[?'volume.beta.kubernetes.io/storage-class']
  validations:
    - expression: >-
        request.namespace == params.metadata.labels['holdfast.dev/cluster-namespace'] ||
        (params.metadata.name != object.spec.?storageClassName.orValue('') &&
        params.metadata.name != object.metadata.?annotations[?'volume.beta.kubernetes.io/storage-class'].orValue(''))
      message: this StorageClass has the disks of Holdfast's storage nodes; choose a class of the driver csi.holdfast.dev
---
# Source: holdfast/templates/local-disks.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: holdfast-local-disks
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/resource-policy: keep
spec:
  policyName: holdfast-local-disks
  validationActions: [Deny]
  paramRef:
    parameterNotFoundAction: Allow
    selector:
      matchLabels: {app.kubernetes.io/managed-by: holdfast-operator, app.kubernetes.io/component: disk}
---
# Source: holdfast/templates/tests/volume.yaml
# `helm test`: creates a volume for a claim; a pod writes to it and compares the data that it reads back.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: holdfast-test
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "0"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  storageClassName: holdfast
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 64Mi
---
# Source: holdfast/templates/tests/volume.yaml
apiVersion: v1
kind: Pod
metadata:
  name: holdfast-test
  labels:
    app.kubernetes.io/name: holdfast
    app.kubernetes.io/instance: holdfast
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: holdfast-0.2.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  securityContext:
    runAsNonRoot: true
    runAsUser: 65534
    runAsGroup: 65534
    fsGroup: 65534
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: test
      image: holdfast:0.2.0
      imagePullPolicy: IfNotPresent
      command: [/bin/sh, -ec]
      # Direct I/O bypasses the page cache, so the compared data comes from the volume.
      args:
        - |
          dd if=/dev/urandom of=/tmp/data bs=1M count=16 status=none
          dd if=/tmp/data of=/volume/data bs=1M oflag=direct conv=fsync status=none
          dd if=/volume/data of=/tmp/back bs=1M iflag=direct status=none
          cmp /tmp/data /tmp/back
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
      volumeMounts:
        - name: volume
          mountPath: /volume
        - name: tmp
          mountPath: /tmp
  volumes:
    - name: volume
      persistentVolumeClaim:
        claimName: holdfast-test
    - name: tmp
      emptyDir: {}
