---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: shares
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-shares
  namespace: storage
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  labels:
    app.kubernetes.io/component: shares
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-shares
  namespace: storage
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: shares
      holdfast.dev/cluster: main
  unhealthyPodEvictionPolicy: AlwaysAllow
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: shares
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-shares
  namespace: storage
spec:
  clusterIP: None
  ports:
  - name: directory
    port: 7774
    protocol: TCP
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/component: shares
    holdfast.dev/cluster: main
---
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app.kubernetes.io/component: shares
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-shares
  namespace: storage
spec:
  replicas: 3
  selector:
    matchLabels:
      app.kubernetes.io/component: shares
      holdfast.dev/cluster: main
  strategy:
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
    type: RollingUpdate
  template:
    metadata:
      labels:
        app.kubernetes.io/component: shares
        app.kubernetes.io/managed-by: holdfast-operator
        app.kubernetes.io/name: holdfast
        holdfast.dev/cluster: main
    spec:
      affinity:
        podAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: storage-node
                  holdfast.dev/cluster: main
              topologyKey: kubernetes.io/hostname
            weight: 100
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/component: shares
                holdfast.dev/cluster: main
            topologyKey: kubernetes.io/hostname
      automountServiceAccountToken: false
      containers:
      - args:
        - supervise
        - serve
        - share
        - --address=$(POD_IP)
        - --pki=/pki
        - --api=main-nodes.storage.svc:7701
        - --http=[::]:7772
        - --dir=/state
        - --sockets=/run/holdfast/storage.main/nodes
        command:
        - /usr/bin/holdfast
        env:
        - name: POD_IP
          valueFrom:
            fieldRef:
              fieldPath: status.podIP
        image: holdfast:1
        imagePullPolicy: IfNotPresent
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /healthz
            port: 7772
          periodSeconds: 10
          timeoutSeconds: 5
        name: shares
        ports:
        - containerPort: 7772
          name: http
          protocol: TCP
        - containerPort: 7773
          name: api
          protocol: TCP
        - containerPort: 7774
          name: directory
          protocol: TCP
        readinessProbe:
          httpGet:
            path: /readyz
            port: 7772
          periodSeconds: 2
          timeoutSeconds: 5
        resources:
          requests:
            cpu: 50m
            memory: 128Mi
        securityContext:
          privileged: true
          runAsUser: 0
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /run/holdfast/storage.main
          name: run
        - mountPath: /dev
          name: dev
        - mountPath: /state
          name: state
        - mountPath: /pki
          name: pki
          readOnly: true
        - mountPath: /etc/holdfast
          name: trust
          readOnly: true
      enableServiceLinks: false
      nodeSelector:
        kubernetes.io/os: linux
      priorityClassName: system-node-critical
      serviceAccountName: main-shares
      terminationGracePeriodSeconds: 15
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
      - hostPath:
          path: /run/holdfast/storage.main
          type: DirectoryOrCreate
        name: run
      - hostPath:
          path: /dev
          type: Directory
        name: dev
      - emptyDir: {}
        name: state
      - name: pki
        secret:
          defaultMode: 256
          secretName: main-shares-tls
      - configMap:
          defaultMode: 292
          name: main-ca
        name: trust
