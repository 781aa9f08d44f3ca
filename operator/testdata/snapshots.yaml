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
        - --feature-gates=CSIVolumeGroupSnapshot=true
        - --http-endpoint=:7736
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
        image: snapshotter:8
        imagePullPolicy: IfNotPresent
        name: snapshotter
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
apiVersion: snapshot.storage.k8s.io/v1
deletionPolicy: Delete
driver: csi.holdfast.dev
kind: VolumeSnapshotClass
metadata:
  labels:
    app.kubernetes.io/component: snapshot-class
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
    holdfast.dev/cluster-namespace: storage
  name: holdfast
---
apiVersion: groupsnapshot.storage.k8s.io/v1
deletionPolicy: Delete
driver: csi.holdfast.dev
kind: VolumeGroupSnapshotClass
metadata:
  labels:
    app.kubernetes.io/component: snapshot-class
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
    holdfast.dev/cluster-namespace: storage
  name: holdfast
