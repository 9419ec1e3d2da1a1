# A new claim for pod ORDINAL of the StatefulSet SERVER, and a pod in which to run `ringraft restore` on it.
# docs/deployment.md has the commands, which replace these two words.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-SERVER-ORDINAL
  labels: {app.kubernetes.io/name: SERVER}
# As in volumeClaimTemplates: repeat here what you have changed there.
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: v1
kind: Pod
metadata:
  name: restore-SERVER-ORDINAL
  labels: {app.kubernetes.io/name: restore-SERVER}
spec:
  automountServiceAccountToken: false
  # As process 1, sleep ignores SIGTERM.
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  # A volume may be tied to the machine or the zone of its first pod.
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {app.kubernetes.io/name: restore-SERVER}
  containers:
    - name: restore
      image: ringraft:local
      command: [sleep, infinity]
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-SERVER-ORDINAL}
