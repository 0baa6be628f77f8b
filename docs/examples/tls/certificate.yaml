apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: orders-client
  namespace: shop
spec:
  secretName: orders-cluster-client-secret   # gets ca.crt, tls.crt and tls.key
  commonName: orders-app
  usages: [client auth]
  duration: 2160h                            # 90 days
  renewBefore: 720h                          # earlier than the warning of `pytikv doctor`
  issuerRef: {name: orders-ca, kind: Issuer} # the issuer of the certificates of PD and TiKV
