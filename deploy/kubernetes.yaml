# Three members in Kubernetes: kubectl apply -f deploy/kubernetes.yaml
# Build the image from deploy/Dockerfile first, and push it to a registry that your nodes can pull from. Clients use
# http://oarlock:2379 in the same namespace. As with etcd, every pod that can reach the members may read and change
# all data, until you set up TLS with certificates: see docs/guide/server/tls.md.
apiVersion: v1
kind: Service
metadata:
  name: oarlock
  labels: {app: oarlock}
spec:
  selector: {app: oarlock}
  ports: [{name: client, port: 2379}]
---
apiVersion: v1
kind: Service
metadata:
  name: oarlock-peers
  labels: {app: oarlock}
spec:
  clusterIP: None
  publishNotReadyAddresses: true  # the members must resolve each other before they are ready
  selector: {app: oarlock}
  ports: [{name: peer, port: 2380}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: oarlock
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: oarlock}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: oarlock
spec:
  serviceName: oarlock-peers
  replicas: 3
  podManagementPolicy: Parallel  # bootstrap requires all members
  selector:
    matchLabels: {app: oarlock}
  template:
    metadata:
      labels: {app: oarlock}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "2379"}
    spec:
      terminationGracePeriodSeconds: 60
      securityContext: {runAsNonRoot: true, runAsUser: 999, fsGroup: 999}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: oarlock}
      containers:
        - name: oarlock
          image: oarlock
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          args:
            - serve
            - --name=$(POD_NAME)
            - --data-dir=/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://$(POD_NAME).oarlock-peers:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --initial-advertise-peer-urls=http://$(POD_NAME).oarlock-peers:2380
            - --initial-cluster=oarlock-0=http://oarlock-0.oarlock-peers:2380,oarlock-1=http://oarlock-1.oarlock-peers:2380,oarlock-2=http://oarlock-2.oarlock-peers:2380
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
          startupProbe:  # recovering a large store may take minutes; the liveness probe waits for this one
            httpGet: {path: /livez, port: client}
            periodSeconds: 5
            failureThreshold: 720
          readinessProbe:
            httpGet: {path: /readyz, port: client}
            periodSeconds: 5
          livenessProbe:
            httpGet: {path: /livez, port: client}
            periodSeconds: 10
            failureThreshold: 6
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
