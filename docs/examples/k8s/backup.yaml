# Saves the cluster every night, checks the backup, and keeps the newest 14.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: orders-backup
  namespace: shop
spec:
  schedule: "15 2 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 4
      activeDeadlineSeconds: 72000      # a Job that hangs would block the following nights
      template:
        spec:
          automountServiceAccountToken: false
          securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
          restartPolicy: Never          # each attempt gets a new pod, and so a new folder
          initContainers:
            - name: backup
              image: registry.example.com/orders-app:1
              securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
              command: [pytikv, backup, "s3://backups/shop/nightly/$(POD)", --kind, auto, --rate, 20MB]
              env: &env
                - {name: PYTIKV_URL, value: "tikv://orders-pd.shop:2379"}
                - name: POD
                  valueFrom:
                    fieldRef: {fieldPath: metadata.name}
              envFrom: &credentials
                - secretRef: {name: backup-s3}
              resources: &resources
                requests: {cpu: 200m, memory: 256Mi}
                limits: {memory: 1Gi}
            - name: verify
              image: registry.example.com/orders-app:1
              securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
              command: [pytikv, verify, "s3://backups/shop/nightly/$(POD)"]
              env: *env
              envFrom: *credentials
              resources: *resources
          containers:
            - name: prune
              image: registry.example.com/orders-app:1
              securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
              command: [pytikv, backups, "s3://backups/shop/nightly", --max-age, 20h, --prune, --keep, "14", --yes]
              envFrom: *credentials
              resources: *resources
