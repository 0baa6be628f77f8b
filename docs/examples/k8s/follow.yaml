# Saves the cluster and then all its commits. Each pod has its own folder, so none takes another's log.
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
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      terminationGracePeriodSeconds: 120
      containers:
        - name: follow
          image: registry.example.com/orders-app:1
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          command: [pytikv, backup, "$(FOLDER)", --follow, --kind, txn, --rate, 20MB, --metrics, "0.0.0.0:9464"]
          env:
            - {name: PYTIKV_URL, value: "tikv://orders-pd.shop:2379"}
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: FOLDER, value: "s3://backups/shop/logs/$(POD)"}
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
