# Saves k8s://shop/orders and then all its commits. A new FOLDER begins a new full backup without a gap.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders-log
  namespace: shop
spec:
  replicas: 1
  progressDeadlineSeconds: 86400
  strategy:                             # the old pod stops only when the new one follows
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {app: orders-log}
  template:
    metadata:
      labels: {app: orders-log}
      annotations:                      # for the Prometheus of monitor.yaml
        prometheus.io/scrape: "true"
        prometheus.io/port: "9464"
    spec:
      serviceAccountName: orders-app    # rbac.yaml
      terminationGracePeriodSeconds: 120
      containers:
        - name: follow
          image: registry.example.com/orders-app:1    # with pytikv[cli,k8s,s3,metrics]
          command: [pytikv, backup, "$(FOLDER)", --follow, --hand-over, --kind, txn, --rate, 20MB, --metrics, "0.0.0.0:9464"]
          env:
            - {name: PYTIKV_URL, value: "k8s://shop/orders"}
            - {name: FOLDER, value: "s3://backups/shop/logs/2026-W52"}
          envFrom:
            - secretRef: {name: backup-s3}
          startupProbe:                 # succeeds when the full backup is complete and the log has caught up
            exec:
              command: [sh, -c, 'pytikv backups "$FOLDER" --max-age 2m --allow-empty']
            periodSeconds: 60
            timeoutSeconds: 55
            failureThreshold: 1440
          resources:
            requests: {cpu: 200m, memory: 256Mi}
            limits: {memory: 512Mi}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tmp                     # for sorting a backlog
          emptyDir: {sizeLimit: 10Gi}
