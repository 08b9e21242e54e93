# Build the image (see Dockerfile), and create the secret before you apply this file:
#   kubectl create secret generic shop --from-literal=secret="$(openssl rand -hex 32)"
apiVersion: v1
kind: Service
metadata:
  name: shop
spec:
  clusterIP: None
  # No member is ready before it has found the others, and one that is not ready may have the data.
  publishNotReadyAddresses: true
  selector: {app: shop}
  ports:
    - {name: peer, port: 7001}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: shop
spec:
  serviceName: shop
  replicas: 3  # Scale down by one pod at a time, because any pod may be a voter.
  podManagementPolicy: Parallel  # The first pod cannot become ready alone.
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      securityContext: {fsGroup: 999}
      containers:
        - name: shop
          image: shop
          imagePullPolicy: IfNotPresent
          env:
            - {name: JOIN, value: "http://shop:7001"}
            - {name: SECRET_FILE, value: /etc/shop/secret}
          readinessProbe:
            httpGet: {path: "/readyz?exclude=non_learner", port: 7201}
            periodSeconds: 2
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /etc/shop, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: shop}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: shop
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: shop}
