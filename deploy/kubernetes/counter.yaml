# A cluster of the counter server, in any namespace. Clients connect to counter:6379. docs/deployment.md explains it.
# The pods start once the clients' password exists:
#   kubectl create secret generic counter --from-literal=password="$(openssl rand -hex 16)"
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: counter
spec:
  # The members follow this number. When you lower it, more than half of the pods have to stay.
  replicas: 3
  serviceName: counter-peers
  # No pod is ready before a majority runs, so none may wait for the one before it.
  podManagementPolicy: Parallel
  # Clients get the time to come back before a rolling update stops the next pod.
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: counter}
  template:
    metadata:
      labels: {app.kubernetes.io/name: counter}
    spec:
      serviceAccountName: counter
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
                  matchLabels: {app.kubernetes.io/name: counter}
      containers:
        - name: counter
          image: ringraft:local
          command: [ringraft-counter]
          args:
            - serve
            - --data=/data
            - --listen=0.0.0.0:7100
            - --listen-clients=0.0.0.0:6379
            - --metrics=0.0.0.0:9101
            - --pod=$(POD_NAME).counter-peers.$(POD_NAMESPACE).svc
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: RINGRAFT_PASSWORD
              valueFrom: {secretKeyRef: {name: counter, key: password}}
          ports:
            - {name: clients, containerPort: 6379}
            - {name: raft, containerPort: 7100}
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
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
---
# For clients: only the pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: counter
spec:
  selector: {app.kubernetes.io/name: counter}
  ports:
    - {name: clients, port: 6379, targetPort: clients}
---
# The names by which the pods find each other, which they must do to become ready.
apiVersion: v1
kind: Service
metadata:
  name: counter-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: counter}
  ports:
    - {name: raft, port: 7100, targetPort: raft}
    # For Prometheus, which has to see the pods that are not ready too.
    - {name: metrics, port: 9101, targetPort: metrics}
---
# The raft port admits only these pods, so no other needs to reach it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: counter
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: counter}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: counter}
      ports: [{port: 7100}]
    # Clients and metrics, from anywhere.
    - ports: [{port: 6379}, {port: 9101}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: counter
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: counter}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: counter
---
# The pods may read the number of their replicas, and nothing else.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: counter
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [counter]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: counter
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: counter}
subjects:
  - {kind: ServiceAccount, name: counter}
