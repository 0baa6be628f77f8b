# Removes old versions from the cluster every five minutes. One instance serves all keyspaces.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: orders-gc
  namespace: shop
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: orders-gc}
  template:
    metadata:
      labels: {app: orders-gc}
    spec:
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: gc
          image: registry.example.com/orders-app:1
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          command: [pytikv, gc, --life-time, 10m, --every, 5m]
          env:
            - {name: PYTIKV_URL, value: "tikv://orders-pd.shop:2379"}
          resources:
            requests: {cpu: 50m, memory: 128Mi}
            limits: {memory: 512Mi}
