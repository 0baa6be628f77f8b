# Backfills, tightens and drops. Run it once all pods have the release, and you will not roll back.
apiVersion: batch/v1
kind: Job
metadata:
  name: orders-finish-1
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
        - name: finish
          image: registry.example.com/orders-app:1
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          command: [pytikv, schema, finish, --folder, shop/migrations, --yes]
          env:
            - {name: PYTIKV_URL, value: "tikv://orders-pd.shop:2379"}
          resources:
            requests: {cpu: 200m, memory: 256Mi}
            limits: {memory: 1Gi}
