# The shop, which also serves its metrics.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders-app
  namespace: shop
  labels: {app: orders-app}
spec:
  replicas: 2
  selector:
    matchLabels: {app: orders-app}
  template:
    metadata:
      labels: {app: orders-app}
      annotations:                      # for the Prometheus of monitor.yaml
        prometheus.io/scrape: "true"
        prometheus.io/port: "8000"
        prometheus.io/path: /metrics/
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: app
          image: registry.example.com/orders-app:1
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          env:
            - {name: PYTIKV_URL, value: "tikv://orders-pd.shop:2379"}
          ports:
            - {name: http, containerPort: 8000}
          startupProbe:                 # the shop listens once it has connected
            httpGet: {path: /health, port: http}
            periodSeconds: 2
            failureThreshold: 60
          readinessProbe:
            httpGet: {path: /health, port: http}
          livenessProbe:
            httpGet: {path: /health, port: http}
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 512Mi}
---
apiVersion: v1
kind: Service
metadata:
  name: orders-app
  namespace: shop
spec:
  selector: {app: orders-app}
  ports:
    - {name: http, port: 80, targetPort: http}
