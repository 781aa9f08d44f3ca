{{- if (.Values.console).enabled }}
{{- $console := .Values.console }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: holdfast-console
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
    app.kubernetes.io/component: console
spec:
  # Sessions and the history of the load are in its memory.
  replicas: 1
  selector:
    matchLabels:
      {{- include "holdfast.console.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "holdfast.console.selector" . | nindent 8 }}
    spec:
      serviceAccountName: holdfast-console
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: console
          image: {{ include "holdfast.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - holdfast-console
            - --cluster={{ include "holdfast.console.cluster" . }}
          ports:
            - name: http
              containerPort: 7780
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
            periodSeconds: 5
            timeoutSeconds: 5
          {{- with $console.resources }}
          resources:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            {{- include "holdfast.restricted" . | nindent 12 }}
      {{- with .Values.operator.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.operator.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: holdfast-console
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
    app.kubernetes.io/component: console
spec:
  selector:
    {{- include "holdfast.console.selector" . | nindent 4 }}
  ports:
    - name: http
      port: 7780
      targetPort: http
{{- if ($console.ingress).enabled }}
{{- $host := required "console.ingress.host is needed for the Ingress" $console.ingress.host }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: holdfast-console
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
  {{- with $console.ingress.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with $console.ingress.className }}
  ingressClassName: {{ . | quote }}
  {{- end }}
  # Users send their tokens, so there is always TLS.
  tls:
    - hosts: [{{ $host | quote }}]
      {{- with $console.ingress.tlsSecret }}
      secretName: {{ . | quote }}
      {{- end }}
  rules:
    - host: {{ $host | quote }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service:
                name: holdfast-console
                port:
                  name: http
{{- end }}
{{- end }}
