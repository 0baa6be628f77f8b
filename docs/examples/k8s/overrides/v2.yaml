# For operator v2: each PD member and each store of `orders` gets its own node.
PDGroup:
  spec:
    template:
      spec:
        resources: {cpu: 2, memory: 4Gi}
        overlay:
          pod:
            spec:
              affinity:
                podAntiAffinity:
                  requiredDuringSchedulingIgnoredDuringExecution:
                    - topologyKey: kubernetes.io/hostname
                      labelSelector:
                        matchLabels: {pingcap.com/cluster: orders, pingcap.com/component: pd}
TiKVGroup:
  spec:
    template:
      spec:
        resources: {cpu: 8, memory: 32Gi}
        overlay:
          pod:
            spec:
              affinity:
                podAntiAffinity:
                  requiredDuringSchedulingIgnoredDuringExecution:
                    - topologyKey: kubernetes.io/hostname
                      labelSelector:
                        matchLabels: {pingcap.com/cluster: orders, pingcap.com/component: tikv}
