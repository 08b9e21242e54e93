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
  replicas: 3
  podManagementPolicy: Parallel  # The first pod cannot become ready alone.
  selector:
    matchLabels: {app: shop}
  template:
    metadata:
      labels: {app: shop}
    spec:
      securityContext: {fsGroup: 999}
      affinity:
        podAntiAffinity:  # The loss of a node must not take a majority with it.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: shop}
      containers:
        - name: shop
          image: shop
          imagePullPolicy: IfNotPresent
          env:
            - {name: JOIN, value: "http://shop:7001"}
            - {name: SECRET_FILE, value: /etc/shop/secret}
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
          startupProbe:  # The port opens only once the member has loaded its data.
            httpGet: {path: /livez, port: 7201}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:  # This succeeds without a leader, because a restart would not help then.
            httpGet: {path: /livez, port: 7201}
            timeoutSeconds: 5
            failureThreshold: 6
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
