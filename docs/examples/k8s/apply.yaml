# Adds the tables, fields and indexes that a release needs. Let it complete before the rollout.
apiVersion: batch/v1
kind: Job
metadata:
  name: orders-apply-1
  namespace: shop
spec:
  backoffLimit: 3                       # a new attempt continues the work
  ttlSecondsAfterFinished: 86400
  template:
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      restartPolicy: Never
      containers:
        - name: apply
          image: registry.example.com/orders-app:1
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          command: [pytikv, schema, apply, --folder, shop/migrations]
          env:
            - {name: PYTIKV_URL, value: "tikv://orders-pd.shop:2379"}
          resources:
            requests: {cpu: 200m, memory: 256Mi}
            limits: {memory: 1Gi}
