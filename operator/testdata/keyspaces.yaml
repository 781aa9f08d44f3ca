---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: keyspaces
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-keyspaces
  namespace: storage
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  labels:
    app.kubernetes.io/component: keyspaces
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-keyspaces
  namespace: storage
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: keyspaces
      holdfast.dev/cluster: main
  unhealthyPodEvictionPolicy: AlwaysAllow
---
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app.kubernetes.io/component: keyspaces
    app.kubernetes.io/managed-by: holdfast-operator
    app.kubernetes.io/name: holdfast
    holdfast.dev/cluster: main
  name: main-keyspaces
  namespace: storage
spec:
  replicas: 3
  selector:
    matchLabels:
      app.kubernetes.io/component: keyspaces
      holdfast.dev/cluster: main
  strategy:
    rollingUpdate:
      maxSurge: 0
      maxUnavailable: 1
    type: RollingUpdate
  template:
    metadata:
      labels:
        app.kubernetes.io/component: keyspaces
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
                app.kubernetes.io/component: keyspaces
                holdfast.dev/cluster: main
            topologyKey: kubernetes.io/hostname
      automountServiceAccountToken: false
      containers:
      - args:
        - supervise
        - serve
        - etcd
        - --address=$(POD_IP)
        - --pki=/pki
        - --api=main-nodes.storage.svc:7701
        - --http=[::]:7776
        command:
        - /usr/bin/holdfast
        env:
        - name: POD_IP
          valueFrom:
            fieldRef:
              fieldPath: status.podIP
        - name: HOLDFAST_KEYSPACE_MEMORY
          valueFrom:
            resourceFieldRef:
              divisor: "1"
              resource: requests.memory
        image: holdfast:1
        imagePullPolicy: IfNotPresent
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /healthz
            port: 7776
          periodSeconds: 10
          timeoutSeconds: 5
        name: keyspaces
        ports:
        - containerPort: 7776
          name: http
          protocol: TCP
        - containerPort: 7775
          name: api
          protocol: TCP
        readinessProbe:
          httpGet:
            path: /readyz
            port: 7776
          periodSeconds: 2
          timeoutSeconds: 5
        resources:
          requests:
            cpu: 50m
            memory: 1Gi
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
          runAsNonRoot: true
          runAsUser: 65532
          seccompProfile:
            type: RuntimeDefault
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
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
      securityContext:
        fsGroup: 65532
        runAsGroup: 65532
        runAsUser: 65532
      serviceAccountName: main-keyspaces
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
      - name: pki
        secret:
          defaultMode: 256
          secretName: main-keyspaces-tls
      - configMap:
          defaultMode: 292
          name: main-ca
        name: trust
