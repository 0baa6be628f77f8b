# For operator v1: each PD member and each store of `orders` gets its own node.
spec:
  pd:
    requests: {cpu: 2, memory: 4Gi}
    limits: {cpu: 2, memory: 4Gi}
    affinity:
      podAntiAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app.kubernetes.io/instance: orders, app.kubernetes.io/component: pd}
  tikv:
    requests: {cpu: 8, memory: 32Gi}
    limits: {cpu: 8, memory: 32Gi}
    affinity:
      podAntiAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          - topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app.kubernetes.io/instance: orders, app.kubernetes.io/component: tikv}
