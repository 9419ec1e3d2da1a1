# A cluster of the Nacos server, in any namespace. Clients connect to nacos:8848. docs/deployment.md explains it.
# Operators have to log in, except through `kubectl port-forward nacos-0 8848`. Choose the password of the user nacos that way:
#   curl http://127.0.0.1:8848/nacos/v1/auth/users/admin -d password=...
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: nacos
spec:
  # The members follow this number. When you lower it, more than half of the pods have to stay.
  replicas: 3
  serviceName: nacos-peers
  # No pod is ready before a majority runs, so none may wait for the one before it.
  podManagementPolicy: Parallel
  # Clients get the time to come back before a rolling update stops the next pod.
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: nacos}
  template:
    metadata:
      labels: {app.kubernetes.io/name: nacos}
    spec:
      serviceAccountName: nacos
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
                  matchLabels: {app.kubernetes.io/name: nacos}
      containers:
        - name: nacos
          image: ringraft:local
          command: [ringraft-nacos]
          args:
            - --data=/data
            - --listen=0.0.0.0:8848
            - --metrics=0.0.0.0:9101
            - --pod=$(POD_NAME).nacos-peers.$(POD_NAMESPACE).svc
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
          ports:
            - {name: clients, containerPort: 8848}
            - {name: grpc, containerPort: 9848}
            - {name: raft, containerPort: 7848}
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
  name: nacos
spec:
  selector: {app.kubernetes.io/name: nacos}
  ports:
    - {name: clients, port: 8848, targetPort: clients}
    # Not HTTP/2 for a mesh: the requests of a client belong to one TCP connection.
    - {name: tcp-grpc, port: 9848, targetPort: grpc}
---
# The names by which the pods find each other, which they must do to become ready.
apiVersion: v1
kind: Service
metadata:
  name: nacos-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: nacos}
  ports:
    - {name: raft, port: 7848, targetPort: raft}
    # For Prometheus, which has to see the pods that are not ready too.
    - {name: metrics, port: 9101, targetPort: metrics}
---
# The raft port admits only these pods, so no other needs to reach it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: nacos
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: nacos}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: nacos}
      ports: [{port: 7848}]
    # Clients and metrics, from anywhere.
    - ports: [{port: 8848}, {port: 9848}, {port: 9101}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: nacos
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: nacos}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: nacos
---
# The pods may read the number of their replicas, and nothing else.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: nacos
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [nacos]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: nacos
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: nacos}
subjects:
  - {kind: ServiceAccount, name: nacos}
