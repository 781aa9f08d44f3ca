---
apiVersion: v1
kind: ResourceQuota
metadata:
  labels:
    app.kubernetes.io/component: quota
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-critical-pods
  namespace: storage
spec:
  hard:
    pods: "1000000"
  scopeSelector:
    matchExpressions:
    - operator: In
      scopeName: PriorityClass
      values:
      - system-node-critical
      - system-cluster-critical
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: nodes
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-nodes
  namespace: storage
---
apiVersion: v1
data:
  ca.pem: |
    PEM
  hosts: |
    10.0.0.1 main-main-0
kind: ConfigMap
metadata:
  labels:
    app.kubernetes.io/component: trust
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-ca
  namespace: storage
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: storage-node
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-nodes
  namespace: storage
spec:
  clusterIP: None
  ports:
  - name: peer
    port: 7700
    protocol: TCP
    targetPort: 7700
  - name: api
    port: 7701
    protocol: TCP
    targetPort: 7701
  - name: http
    port: 7702
    protocol: TCP
    targetPort: 7702
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/component: storage-node
    holdfast.dev/cluster: main
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  labels:
    app.kubernetes.io/component: storage-node
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-nodes
  namespace: storage
spec:
  maxUnavailable: 1
  selector:
    matchExpressions:
    - key: holdfast.dev/without-disk
      operator: DoesNotExist
    matchLabels:
      app.kubernetes.io/component: storage-node
      holdfast.dev/cluster: main
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  labels:
    app.kubernetes.io/component: disk
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
    holdfast.dev/cluster-namespace: storage
  name: storage.main.main
provisioner: kubernetes.io/no-provisioner
reclaimPolicy: Retain
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: v1
kind: PersistentVolume
metadata:
  labels:
    app.kubernetes.io/component: disk
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
    holdfast.dev/cluster-namespace: storage
  name: storage.main.main.worker-1
spec:
  accessModes:
  - ReadWriteOnce
  capacity:
    storage: 1Gi
  local:
    path: /dev/disk/by-id/x
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions:
        - key: kubernetes.io/hostname
          operator: In
          values:
          - worker-1
  persistentVolumeReclaimPolicy: Retain
  storageClassName: storage.main.main
  volumeMode: Block
---
apiVersion: v1
kind: PersistentVolume
metadata:
  labels:
    app.kubernetes.io/component: disk
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
    holdfast.dev/cluster-namespace: storage
  name: storage.main.main.worker-2
spec:
  accessModes:
  - ReadWriteOnce
  capacity:
    storage: 1Gi
  local:
    path: /dev/disk/by-id/x
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions:
        - key: kubernetes.io/hostname
          operator: In
          values:
          - worker-2
  persistentVolumeReclaimPolicy: Retain
  storageClassName: storage.main.main
  volumeMode: Block
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  labels:
    app.kubernetes.io/component: disk
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
    holdfast.dev/cluster-namespace: storage
  name: storage.main.files
provisioner: kubernetes.io/no-provisioner
reclaimPolicy: Retain
volumeBindingMode: WaitForFirstConsumer
---
apiVersion: v1
kind: PersistentVolume
metadata:
  labels:
    app.kubernetes.io/component: disk
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
    holdfast.dev/cluster-namespace: storage
  name: storage.main.files.worker-1
spec:
  accessModes:
  - ReadWriteOnce
  capacity:
    storage: 2Gi
  hostPath:
    path: /data/storage.main.files
    type: DirectoryOrCreate
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions:
        - key: kubernetes.io/hostname
          operator: In
          values:
          - worker-1
  persistentVolumeReclaimPolicy: Retain
  storageClassName: storage.main.files
  volumeMode: Filesystem
---
apiVersion: v1
kind: PersistentVolume
metadata:
  labels:
    app.kubernetes.io/component: disk
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
    holdfast.dev/cluster-namespace: storage
  name: storage.main.files.worker-2
spec:
  accessModes:
  - ReadWriteOnce
  capacity:
    storage: 2Gi
  hostPath:
    path: /data/storage.main.files
    type: DirectoryOrCreate
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions:
        - key: kubernetes.io/hostname
          operator: In
          values:
          - worker-2
  persistentVolumeReclaimPolicy: Retain
  storageClassName: storage.main.files
  volumeMode: Filesystem
---
apiVersion: v1
kind: PersistentVolume
metadata:
  labels:
    app.kubernetes.io/component: disk
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
    holdfast.dev/cluster-namespace: storage
  name: storage.main.files.worker-3
spec:
  accessModes:
  - ReadWriteOnce
  capacity:
    storage: 2Gi
  hostPath:
    path: /data/storage.main.files
    type: DirectoryOrCreate
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions:
        - key: kubernetes.io/hostname
          operator: In
          values:
          - worker-3
  persistentVolumeReclaimPolicy: Retain
  storageClassName: storage.main.files
  volumeMode: Filesystem
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  labels:
    app.kubernetes.io/component: storage-node
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-main
  namespace: storage
spec:
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  podManagementPolicy: Parallel
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/component: storage-node
      holdfast.dev/cluster: main
      holdfast.dev/group: main
  serviceName: main-nodes
  template:
    metadata:
      annotations:
        karpenter.sh/do-not-disrupt: "true"
      labels:
        app.kubernetes.io/component: storage-node
        app.kubernetes.io/managed-by: holdfast-operator
        app.kubernetes.io/name: holdfast
        holdfast.dev/cluster: main
        holdfast.dev/group: main
        holdfast.dev/template: 33430e22386fd078
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/component: storage-node
                holdfast.dev/cluster: main
            topologyKey: kubernetes.io/hostname
      automountServiceAccountToken: false
      containers:
      - args:
        - storage-node
        - --name=$(POD_NAME)
        - --dir=/var/lib/holdfast
        - --device=/dev/holdfast
        - --disk-size=1073741824
        - --listen=[::]:7700
        - --advertise=$(POD_NAME).main-nodes.storage.svc:7700
        - --api=[::]:7701
        - --advertise-api=$(POD_NAME).main-nodes.storage.svc:7701
        - --zone=$(ZONE)
        - --sockets=/run/holdfast/storage.main/nodes
        - --http=[::]:7702
        - --pki=/var/lib/holdfast/pki
        - --enroll=holdfast-operator.holdfast-system.svc:7723
        - --enroll-token=/var/run/secrets/holdfast.dev/token
        - --enroll-ca=/etc/holdfast/ca.pem
        - --enroll-cluster=storage/main
        command:
        - /usr/bin/holdfast
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: ZONE
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['topology.kubernetes.io/zone']
        image: holdfast:1
        imagePullPolicy: IfNotPresent
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /healthz
            port: 7702
          periodSeconds: 10
          timeoutSeconds: 5
        name: storage-node
        ports:
        - containerPort: 7700
          name: peer
          protocol: TCP
        - containerPort: 7701
          name: api
          protocol: TCP
        - containerPort: 7702
          name: http
          protocol: TCP
        readinessProbe:
          failureThreshold: 3
          httpGet:
            path: /healthz
            port: 7702
          periodSeconds: 10
          timeoutSeconds: 5
        resources:
          requests:
            cpu: 100m
            memory: 256Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
          runAsUser: 0
        startupProbe:
          failureThreshold: 360
          httpGet:
            path: /healthz
            port: 7702
          periodSeconds: 10
          timeoutSeconds: 5
        terminationMessagePolicy: FallbackToLogsOnError
        volumeDevices:
        - devicePath: /dev/holdfast
          name: disk
        volumeMounts:
        - mountPath: /var/lib/holdfast
          name: data
        - mountPath: /run/holdfast/storage.main/nodes
          name: sockets
        - mountPath: /var/run/secrets/holdfast.dev
          name: token
          readOnly: true
        - mountPath: /etc/holdfast
          name: trust
          readOnly: true
      enableServiceLinks: false
      nodeSelector:
        role: storage
      priorityClassName: system-node-critical
      securityContext:
        seLinuxOptions:
          type: spc_t
      serviceAccountName: main-nodes
      terminationGracePeriodSeconds: 60
      tolerations: []
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/component: storage-node
            holdfast.dev/cluster: main
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - hostPath:
          path: /run/holdfast/storage.main/nodes
          type: DirectoryOrCreate
        name: sockets
      - name: token
        projected:
          defaultMode: 256
          sources:
          - serviceAccountToken:
              audience: holdfast.dev
              expirationSeconds: 3600
              path: token
      - configMap:
          defaultMode: 292
          name: main-ca
        name: trust
      - hostPath:
          path: /var/lib/holdfast/storage.main/main
          type: DirectoryOrCreate
        name: data
  updateStrategy:
    type: OnDelete
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: disk
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 1Gi
      storageClassName: storage.main.main
      volumeMode: Block
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  labels:
    app.kubernetes.io/component: storage-node
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-files
  namespace: storage
spec:
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  podManagementPolicy: Parallel
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: storage-node
      holdfast.dev/cluster: main
      holdfast.dev/group: files
  serviceName: main-nodes
  template:
    metadata:
      annotations:
        karpenter.sh/do-not-disrupt: "true"
      labels:
        app.kubernetes.io/component: storage-node
        app.kubernetes.io/managed-by: holdfast-operator
        app.kubernetes.io/name: holdfast
        holdfast.dev/cluster: main
        holdfast.dev/group: files
        holdfast.dev/template: 74517b9080734da2
    spec:
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/component: storage-node
                holdfast.dev/cluster: main
            topologyKey: kubernetes.io/hostname
      automountServiceAccountToken: false
      containers:
      - args:
        - storage-node
        - --name=$(POD_NAME)
        - --dir=/var/lib/holdfast
        - --device=/var/lib/holdfast/disk
        - --disk-size=2147483648
        - --listen=[::]:7700
        - --advertise=$(POD_NAME).main-nodes.storage.svc:7700
        - --api=[::]:7701
        - --advertise-api=$(POD_NAME).main-nodes.storage.svc:7701
        - --zone=$(ZONE)
        - --sockets=/run/holdfast/storage.main/nodes
        - --http=[::]:7702
        - --pki=/var/lib/holdfast/pki
        - --enroll=holdfast-operator.holdfast-system.svc:7723
        - --enroll-token=/var/run/secrets/holdfast.dev/token
        - --enroll-ca=/etc/holdfast/ca.pem
        - --enroll-cluster=storage/main
        command:
        - /usr/bin/holdfast
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: ZONE
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['topology.kubernetes.io/zone']
        image: holdfast:1
        imagePullPolicy: IfNotPresent
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /healthz
            port: 7702
          periodSeconds: 10
          timeoutSeconds: 5
        name: storage-node
        ports:
        - containerPort: 7700
          name: peer
          protocol: TCP
        - containerPort: 7701
          name: api
          protocol: TCP
        - containerPort: 7702
          name: http
          protocol: TCP
        readinessProbe:
          failureThreshold: 3
          httpGet:
            path: /healthz
            port: 7702
          periodSeconds: 10
          timeoutSeconds: 5
        resources:
          requests:
            cpu: 100m
            memory: 256Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
          runAsUser: 0
        startupProbe:
          failureThreshold: 360
          httpGet:
            path: /healthz
            port: 7702
          periodSeconds: 10
          timeoutSeconds: 5
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /var/lib/holdfast
          name: disk
        - mountPath: /run/holdfast/storage.main/nodes
          name: sockets
        - mountPath: /var/run/secrets/holdfast.dev
          name: token
          readOnly: true
        - mountPath: /etc/holdfast
          name: trust
          readOnly: true
      enableServiceLinks: false
      nodeSelector: {}
      priorityClassName: system-node-critical
      securityContext:
        seLinuxOptions:
          type: spc_t
      serviceAccountName: main-nodes
      terminationGracePeriodSeconds: 60
      tolerations: []
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/component: storage-node
            holdfast.dev/cluster: main
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - hostPath:
          path: /run/holdfast/storage.main/nodes
          type: DirectoryOrCreate
        name: sockets
      - name: token
        projected:
          defaultMode: 256
          sources:
          - serviceAccountToken:
              audience: holdfast.dev
              expirationSeconds: 3600
              path: token
      - configMap:
          defaultMode: 292
          name: main-ca
        name: trust
  updateStrategy:
    type: OnDelete
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      name: disk
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 2Gi
      storageClassName: storage.main.files
      volumeMode: Filesystem
