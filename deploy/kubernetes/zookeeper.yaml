# A cluster of the ZooKeeper server, in any namespace. Clients connect to zookeeper:2181. docs/deployment.md explains it.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: zookeeper
spec:
  # The members follow this number. When you lower it, more than half of the pods have to stay.
  replicas: 3
  serviceName: zookeeper-peers
  # No pod is ready before a majority runs, so none may wait for the one before it.
  podManagementPolicy: Parallel
  # Clients get the time to come back before a rolling update stops the next pod.
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: zookeeper}
  template:
    metadata:
      labels: {app.kubernetes.io/name: zookeeper}
    spec:
      serviceAccountName: zookeeper
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: zookeeper}
      containers:
        - name: zookeeper
          image: ringraft:local
          command: [ringraft-zookeeper]
          args:
            - /etc/zookeeper/zoo.cfg
            - --metrics=0.0.0.0:9101
            - --pod=$(POD_NAME).zookeeper-peers.$(POD_NAMESPACE).svc
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
          ports:
            - {name: clients, containerPort: 2181}
            - {name: raft, containerPort: 2888}
            - {name: metrics, containerPort: 9101}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests: {cpu: 250m, memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/zookeeper}
      volumes:
        - name: config
          configMap: {name: zookeeper}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: zookeeper
data:
  # Without server.N lines and without myid: both come from --pod.
  zoo.cfg: |
    dataDir=/data
    clientPort=2181
    admin.enableServer=false
    4lw.commands.whitelist=srvr,ruok,mntr
---
# For clients: only the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: zookeeper
spec:
  selector: {app.kubernetes.io/name: zookeeper}
  ports:
    - {name: clients, port: 2181, targetPort: clients}
---
# The names by which the pods find each other, which they must do to become ready.
apiVersion: v1
kind: Service
metadata:
  name: zookeeper-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: zookeeper}
  ports:
    - {name: raft, port: 2888, targetPort: raft}
    # For Prometheus, which has to see the pods that are not ready too.
    - {name: metrics, port: 9101, targetPort: metrics}
---
# The raft port admits only these pods, so no other needs to reach it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: zookeeper
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: zookeeper}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: zookeeper}
      ports: [{port: 2888}]
    # Clients and metrics, from anywhere.
    - ports: [{port: 2181}, {port: 9101}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: zookeeper
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: zookeeper}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: zookeeper
---
# The pods may read the number of their replicas, and nothing else.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: zookeeper
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [zookeeper]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: zookeeper
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: zookeeper}
subjects:
  - {kind: ServiceAccount, name: zookeeper}
