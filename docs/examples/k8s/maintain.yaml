# Collects garbage, sweeps the tables, and reports overdue maintenance. One pod works, and the other stands by.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders-maintain
  namespace: shop
spec:
  replicas: 2
  selector:
    matchLabels: {app: orders-maintain}
  template:
    metadata:
      labels: {app: orders-maintain}
      annotations:                      # for the Prometheus of monitor.yaml
        prometheus.io/scrape: "true"
        prometheus.io/port: "9464"
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: maintain
          image: registry.example.com/orders-app:1
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          command: [pytikv, maintain, --tables, shop.tables, --backups, "s3://backups/shop", --metrics, "0.0.0.0:9464"]
          env:
            - {name: PYTIKV_URL, value: "tikv://orders-pd.shop:2379"}
          envFrom:
            - secretRef: {name: backup-s3}
          ports:
            - {name: metrics, containerPort: 9464}
          startupProbe:
            httpGet: {path: /health, port: metrics}
            periodSeconds: 5
            failureThreshold: 24
          livenessProbe:
            httpGet: {path: /health, port: metrics}
            timeoutSeconds: 5
          resources:
            requests: {cpu: 50m, memory: 128Mi}
            limits: {memory: 512Mi}
