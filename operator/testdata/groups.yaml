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
  replicas: 1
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
        holdfast.dev/template: bca0c6d5efb0c1f1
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
        - --disk-size=1006632960
        - --listen=[::]:7700
        - --advertise=$(POD_NAME).main-nodes.storage.svc:7700
        - --api=[::]:7701
        - --advertise-api=$(POD_NAME).main-nodes.storage.svc:7701
        - --zone=$(ZONE)
        - --sockets=/run/holdfast/storage.main/nodes
        - --http=[::]:7702
        - --pki=/etc/holdfast/tls
        command:
        - /usr/bin/holdfast
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: ZONE
          value: a
        image: holdfast:2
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
        - mountPath: /etc/holdfast/tls
          name: tls
          readOnly: true
      enableServiceLinks: false
      nodeSelector:
        disk: ssd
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
      - name: tls
        secret:
          defaultMode: 256
          secretName: main-nodes-tls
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
  name: main-big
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
      holdfast.dev/group: big
  serviceName: main-nodes
  template:
    metadata:
      labels:
        app.kubernetes.io/component: storage-node
        app.kubernetes.io/managed-by: holdfast-operator
        app.kubernetes.io/name: holdfast
        holdfast.dev/cluster: main
        holdfast.dev/group: big
        holdfast.dev/template: 0d108db2ca6418da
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
        - --disk-size=1030792151040
        - --listen=[::]:7700
        - --advertise=$(POD_NAME).main-nodes.storage.svc:7700
        - --api=[::]:7701
        - --advertise-api=$(POD_NAME).main-nodes.storage.svc:7701
        - --zone=$(ZONE)
        - --sockets=/run/holdfast/storage.main/nodes
        - --http=[::]:7702
        - --pki=/etc/holdfast/tls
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
        image: holdfast:2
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
            cpu: 500m
            memory: 1Gi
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
        - mountPath: /etc/holdfast/tls
          name: tls
          readOnly: true
      enableServiceLinks: false
      nodeSelector: {}
      priorityClassName: system-node-critical
      securityContext:
        seLinuxOptions:
          type: spc_t
      serviceAccountName: main-nodes
      terminationGracePeriodSeconds: 60
      tolerations:
      - key: storage
        operator: Exists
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
      - name: tls
        secret:
          defaultMode: 256
          secretName: main-nodes-tls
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
          storage: 1Ti
      storageClassName: local
      volumeMode: Filesystem
