# Three ready members in Kubernetes. Build the image from deploy/Dockerfile, and push it to a registry that your nodes
# can pull from. Then, with your namespace in place of `default`:
#   oarlock replica init cluster \
#     oarlock-replica-0=oarlock-replica-0.oarlock-replica.default.svc \
#     oarlock-replica-1=oarlock-replica-1.oarlock-replica.default.svc \
#     oarlock-replica-2=oarlock-replica-2.oarlock-replica.default.svc
#   kubectl create secret generic oarlock-members --from-file cluster/oarlock-replica-0.toml \
#     --from-file cluster/oarlock-replica-1.toml --from-file cluster/oarlock-replica-2.toml
#   kubectl create secret generic oarlock-client --from-file cluster/client.toml
#   kubectl apply -f deploy/kubernetes-replica.yaml
# Applications get the second secret as OARLOCK_CLUSTER: see docs/guide/containers.md.
apiVersion: v1
kind: Service
metadata:
  name: oarlock-replica
  labels: {app: oarlock-replica}
spec:
  clusterIP: None  # clients connect to the members by name, and fail over by themselves
  publishNotReadyAddresses: true  # the members must resolve each other before they are ready
  selector: {app: oarlock-replica}
  ports:
    - {name: peer, port: 7001}
    - {name: client, port: 7101}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: oarlock-replica
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: oarlock-replica}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: oarlock-replica
spec:
  serviceName: oarlock-replica
  replicas: 3
  podManagementPolicy: Parallel  # bootstrap requires all members
  selector:
    matchLabels: {app: oarlock-replica}
  template:
    metadata:
      labels: {app: oarlock-replica}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7201"}
    spec:
      terminationGracePeriodSeconds: 60
      automountServiceAccountToken: false
      enableServiceLinks: false  # a Service named oarlock would set variables that begin with OARLOCK_
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: oarlock-replica}
      containers:
        - name: oarlock
          image: oarlock
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
          args:
            - replica
            - serve
            - --config=/run/oarlock/$(POD_NAME).toml
            - --data-dir=/data
            - --monitor=http://0.0.0.0:7201
          ports:
            - {name: peer, containerPort: 7001}
            - {name: client, containerPort: 7101}
            - {name: monitor, containerPort: 7201}
          resources:
            requests: {cpu: 500m, memory: 1Gi}  # for the initial limit of 512 MiB on the structures
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          startupProbe:  # loading a large state may take minutes; the liveness probe waits for this one
            httpGet: {path: /livez, port: monitor}
            periodSeconds: 5
            failureThreshold: 720
          readinessProbe:
            httpGet: {path: /readyz, port: monitor}
            periodSeconds: 5
          livenessProbe:
            httpGet: {path: /livez, port: monitor}
            periodSeconds: 10
            failureThreshold: 6
          volumeMounts:
            - {name: data, mountPath: /data}
            # Without subPath, so that a renewed secret reaches the running member.
            - {name: files, mountPath: /run/oarlock, readOnly: true}
      volumes:
        - name: files
          secret: {secretName: oarlock-members, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
