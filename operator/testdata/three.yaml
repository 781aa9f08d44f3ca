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
  replicas: 3
  selector:
    matchLabels:
      app.kubernetes.io/component: storage-node
      holdfast.dev/cluster: main
      holdfast.dev/group: main
  serviceName: main-nodes
  template:
    metadata:
      labels:
        app.kubernetes.io/component: storage-node
        app.kubernetes.io/managed-by: holdfast-operator
        app.kubernetes.io/name: holdfast
        holdfast.dev/cluster: main
        holdfast.dev/group: main
        holdfast.dev/template: fd1313f780b1ea82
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
        - --disk-size=20132659200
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
          storage: 20Gi
      storageClassName: local-path
      volumeMode: Filesystem
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-agent
  namespace: storage
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  labels:
    app.kubernetes.io/component: keeper
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-keeper
  namespace: storage
spec:
  selector:
    matchLabels:
      app.kubernetes.io/component: keeper
      holdfast.dev/cluster: main
  template:
    metadata:
      labels:
        app.kubernetes.io/component: keeper
        app.kubernetes.io/managed-by: holdfast-operator
        app.kubernetes.io/name: holdfast
        holdfast.dev/cluster: main
        holdfast.dev/template: 8b93174b857092c6
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - keeper
        - --socket=/run/holdfast/storage.main/keeper.sock
        - --http=[::]:7752
        command:
        - /usr/bin/holdfast
        image: holdfast:1
        imagePullPolicy: IfNotPresent
        name: keeper
        ports:
        - containerPort: 7752
          name: http
          protocol: TCP
        readinessProbe:
          httpGet:
            path: /readyz
            port: 7752
          initialDelaySeconds: 3
          periodSeconds: 2
          timeoutSeconds: 5
        resources:
          requests:
            cpu: 5m
            memory: 8Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
          runAsGroup: 47115
          runAsNonRoot: true
          runAsUser: 47115
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /run/holdfast/storage.main
          name: run
      enableServiceLinks: false
      initContainers:
      - args:
        - "47115"
        - /run/holdfast/storage.main
        command:
        - /usr/bin/chown
        image: holdfast:1
        imagePullPolicy: IfNotPresent
        name: directory
        resources:
          requests:
            cpu: 5m
            memory: 8Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            add:
            - CHOWN
            drop:
            - ALL
          readOnlyRootFilesystem: true
          runAsUser: 0
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /run/holdfast/storage.main
          name: run
      nodeSelector:
        kubernetes.io/os: linux
      priorityClassName: system-node-critical
      securityContext:
        seLinuxOptions:
          type: spc_t
      serviceAccountName: main-agent
      terminationGracePeriodSeconds: 1
      tolerations:
      - operator: Exists
      volumes:
      - hostPath:
          path: /run/holdfast/storage.main
          type: DirectoryOrCreate
        name: run
  updateStrategy:
    type: OnDelete
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  labels:
    app.kubernetes.io/component: agent
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-agent
  namespace: storage
spec:
  selector:
    matchLabels:
      app.kubernetes.io/component: agent
      holdfast.dev/cluster: main
  template:
    metadata:
      labels:
        app.kubernetes.io/component: agent
        app.kubernetes.io/managed-by: holdfast-operator
        app.kubernetes.io/name: holdfast
        holdfast.dev/cluster: main
        holdfast.dev/template: ab000dca828f2865
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - supervise
        - agent
        - --dir=/var/lib/holdfast/storage.main/agent
        - --holder=$(NODE_NAME)
        - --pki=/var/lib/holdfast/storage.main/agent/pki
        - --sockets=/run/holdfast/storage.main/nodes
        - --keeper-socket=/run/holdfast/storage.main/keeper.sock
        - --http=[::]:7712
        - --enroll=holdfast-operator.holdfast-system.svc:7723
        - --enroll-token=/var/run/secrets/holdfast.dev/token
        - --enroll-ca=/etc/holdfast/ca.pem
        command:
        - /usr/bin/holdfast
        env:
        - name: NODE_NAME
          valueFrom:
            fieldRef:
              fieldPath: spec.nodeName
        image: holdfast:1
        imagePullPolicy: IfNotPresent
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /healthz
            port: 7712
          periodSeconds: 10
          timeoutSeconds: 5
        name: agent
        ports:
        - containerPort: 7712
          name: http
          protocol: TCP
        readinessProbe:
          httpGet:
            path: /readyz
            port: 7712
          periodSeconds: 2
          timeoutSeconds: 5
        resources:
          requests:
            cpu: 50m
            memory: 64Mi
        securityContext:
          privileged: true
          readOnlyRootFilesystem: true
          runAsUser: 0
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /run/holdfast/storage.main
          name: run
        - mountPath: /var/lib/holdfast/storage.main/agent
          name: dir
        - mountPath: /dev
          name: dev
        - mountPath: /var/run/secrets/holdfast.dev
          name: token
          readOnly: true
        - mountPath: /etc/holdfast
          name: trust
          readOnly: true
      enableServiceLinks: false
      nodeSelector:
        kubernetes.io/os: linux
      priorityClassName: system-node-critical
      serviceAccountName: main-agent
      terminationGracePeriodSeconds: 30
      tolerations:
      - operator: Exists
      volumes:
      - hostPath:
          path: /run/holdfast/storage.main
          type: DirectoryOrCreate
        name: run
      - hostPath:
          path: /var/lib/holdfast/storage.main/agent
          type: DirectoryOrCreate
        name: dir
      - hostPath:
          path: /dev
          type: Directory
        name: dev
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
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  labels:
    app.kubernetes.io/component: csi-driver
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
    holdfast.dev/cluster-namespace: storage
  name: csi.holdfast.dev
spec:
  attachRequired: true
  fsGroupPolicy: File
  podInfoOnMount: true
  requiresRepublish: false
  seLinuxMount: true
  storageCapacity: true
  volumeLifecycleModes:
  - Persistent
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-csi-node
  namespace: storage
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-csi-controller
  namespace: storage
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
    holdfast.dev/cluster-namespace: storage
  name: holdfast:storage:main:csi-controller
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-csi-controller
subjects:
- kind: ServiceAccount
  name: main-csi-controller
  namespace: storage
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-csi-controller
  namespace: storage
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: holdfast-csi-controller-namespaced
subjects:
- kind: ServiceAccount
  name: main-csi-controller
  namespace: storage
---
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app.kubernetes.io/component: csi-controller
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-csi-controller
  namespace: storage
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: csi-controller
      holdfast.dev/cluster: main
  strategy:
    type: Recreate
  template:
    metadata:
      labels:
        app.kubernetes.io/component: csi-controller
        app.kubernetes.io/managed-by: holdfast-operator
        app.kubernetes.io/name: holdfast
        holdfast.dev/cluster: main
    spec:
      automountServiceAccountToken: true
      containers:
      - args:
        - controller
        - --endpoint=/csi/csi.sock
        - --cluster=storage/main
        - --default-replicas=3
        - --api=main-nodes.storage.svc:7701
        - --pki=/pki
        - --http=[::]:7732
        - --publish-capacity
        command:
        - /usr/bin/holdfast-csi
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: HOLDFAST_API
          value: main-nodes.storage.svc:7701
        - name: HOLDFAST_PKI
          value: /pki
        image: holdfast:1
        imagePullPolicy: IfNotPresent
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /healthz
            port: 7732
          periodSeconds: 10
          timeoutSeconds: 5
        name: driver
        ports:
        - containerPort: 7732
          name: http
          protocol: TCP
        resources:
          requests:
            cpu: 10m
            memory: 32Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /csi
          name: csi
        - mountPath: /pki
          name: pki
          readOnly: true
        - mountPath: /etc/holdfast
          name: trust
          readOnly: true
      - args:
        - --csi-address=/csi/csi.sock
        - --v=2
        - --timeout=120s
        - --leader-election=true
        - --leader-election-namespace=storage
        - --leader-election-lease-duration=10s
        - --leader-election-renew-deadline=8s
        - --leader-election-retry-period=1s
        - --kube-api-qps=50
        - --kube-api-burst=100
        - --retry-interval-start=200ms
        - --feature-gates=Topology=true
        - --strict-topology=false
        - --immediate-topology=false
        - --extra-create-metadata=true
        - --default-fstype=ext4
        - --http-endpoint=:7733
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        image: provisioner:6
        imagePullPolicy: IfNotPresent
        name: provisioner
        resources:
          requests:
            cpu: 10m
            memory: 32Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /csi
          name: csi
      - args:
        - --csi-address=/csi/csi.sock
        - --v=2
        - --timeout=120s
        - --leader-election=true
        - --leader-election-namespace=storage
        - --leader-election-lease-duration=10s
        - --leader-election-renew-deadline=8s
        - --leader-election-retry-period=1s
        - --kube-api-qps=50
        - --kube-api-burst=100
        - --retry-interval-start=200ms
        - --default-fstype=ext4
        - --reconcile-sync=30s
        - --http-endpoint=:7734
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        image: attacher:4
        imagePullPolicy: IfNotPresent
        name: attacher
        resources:
          requests:
            cpu: 10m
            memory: 32Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /csi
          name: csi
      - args:
        - --csi-address=/csi/csi.sock
        - --v=2
        - --timeout=120s
        - --leader-election=true
        - --leader-election-namespace=storage
        - --leader-election-lease-duration=10s
        - --leader-election-renew-deadline=8s
        - --leader-election-retry-period=1s
        - --kube-api-qps=50
        - --kube-api-burst=100
        - --retry-interval-start=200ms
        - --http-endpoint=:7735
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        image: resizer:2
        imagePullPolicy: IfNotPresent
        name: resizer
        resources:
          requests:
            cpu: 10m
            memory: 32Mi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
        volumeMounts:
        - mountPath: /csi
          name: csi
      enableServiceLinks: false
      nodeSelector: {}
      priorityClassName: system-cluster-critical
      securityContext:
        fsGroup: 65534
        runAsGroup: 65534
        runAsNonRoot: true
        runAsUser: 65534
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: main-csi-controller
      terminationGracePeriodSeconds: 30
      tolerations:
      - effect: NoExecute
        key: node.kubernetes.io/not-ready
        operator: Exists
        tolerationSeconds: 30
      - effect: NoExecute
        key: node.kubernetes.io/unreachable
        operator: Exists
        tolerationSeconds: 30
      volumes:
      - emptyDir: {}
        name: csi
      - name: pki
        secret:
          defaultMode: 288
          secretName: main-csi-controller-tls
      - configMap:
          defaultMode: 292
          name: main-ca
        name: trust
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  labels:
    app.kubernetes.io/component: csi-node
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-csi-node
  namespace: storage
spec:
  selector:
    matchLabels:
      app.kubernetes.io/component: csi-node
      holdfast.dev/cluster: main
  template:
    metadata:
      labels:
        app.kubernetes.io/component: csi-node
        app.kubernetes.io/managed-by: holdfast-operator
        app.kubernetes.io/name: holdfast
        holdfast.dev/cluster: main
        holdfast.dev/template: 0c9e0df8a70a3720
    spec:
      automountServiceAccountToken: false
      containers:
      - args:
        - node
        - --node-name=$(NODE_NAME)
        - --kubelet-dir=/var/lib/kubelet
        - --agent-socket=/var/lib/holdfast/storage.main/agent/control.sock
        - --http=[::]:7742
        - --host-api=[::]:7743
        - --agent-pki=/var/lib/holdfast/storage.main/agent/pki
        command:
        - /usr/bin/holdfast-csi
        env:
        - name: NODE_NAME
          valueFrom:
            fieldRef:
              fieldPath: spec.nodeName
        image: holdfast:1
        imagePullPolicy: IfNotPresent
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /healthz
            port: 7742
          periodSeconds: 10
          timeoutSeconds: 5
        name: plugin
        ports:
        - containerPort: 7742
          name: http
          protocol: TCP
        - containerPort: 7743
          name: host-api
          protocol: TCP
        resources:
          requests:
            cpu: 10m
            memory: 32Mi
        securityContext:
          privileged: true
          runAsUser: 0
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /var/lib/kubelet
          mountPropagation: Bidirectional
          name: kubelet
        - mountPath: /dev
          name: dev
        - mountPath: /var/lib/holdfast/storage.main/agent
          name: agent
        - mountPath: /sys
          name: sys
        - mountPath: /etc/selinux
          name: selinux
          readOnly: true
      enableServiceLinks: false
      initContainers:
      - args:
        - check-host
        - --report=/run/report
        command:
        - /usr/bin/holdfast-csi
        image: holdfast:1
        imagePullPolicy: IfNotPresent
        name: host-check
        resources:
          requests:
            cpu: 10m
            memory: 32Mi
        securityContext:
          privileged: true
          runAsUser: 0
        terminationMessagePath: /run/report
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /dev
          name: dev
      nodeSelector:
        kubernetes.io/os: linux
      priorityClassName: system-node-critical
      serviceAccountName: main-csi-node
      terminationGracePeriodSeconds: 30
      tolerations:
      - operator: Exists
      volumes:
      - hostPath:
          path: /var/lib/kubelet
          type: Directory
        name: kubelet
      - hostPath:
          path: /dev
          type: Directory
        name: dev
      - hostPath:
          path: /var/lib/holdfast/storage.main/agent
          type: DirectoryOrCreate
        name: agent
      - hostPath:
          path: /sys
          type: Directory
        name: sys
      - downwardAPI:
          items:
          - fieldRef:
              fieldPath: metadata.name
            path: config
        name: selinux
  updateStrategy:
    rollingUpdate:
      maxUnavailable: 33%
    type: RollingUpdate
