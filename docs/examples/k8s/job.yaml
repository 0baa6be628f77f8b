# Writes the table of orders into a file. Fails if the cluster has no such table.
apiVersion: batch/v1
kind: Job
metadata:
  name: orders-export
  namespace: shop
spec:
  backoffLimit: 3
  activeDeadlineSeconds: 3600
  template:
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, fsGroup: 10001, seccompProfile: {type: RuntimeDefault}}
      restartPolicy: OnFailure
      containers:
        - name: export
          image: registry.example.com/orders-app:1
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          command: [pytikv, table, export, order, /export/orders.jsonl.gz]
          env:
            - {name: PYTIKV_URL, value: "tikv://orders-pd.shop:2379"}
          resources:
            requests: {cpu: 200m, memory: 256Mi}
            limits: {memory: 1Gi}
          volumeMounts:
            - {name: export, mountPath: /export}
      volumes:
        - name: export
          persistentVolumeClaim:
            claimName: exports
