# Empty volumes for the nodes of onced.yaml, and a pod for each that fills it from a backup on its standard input.
#
# scripts/manifests generates this file from deploy/helm/onced. docs/kubernetes.md has the procedures.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data-onced-0, labels: {app: onced}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data-onced-1, labels: {app: onced}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data-onced-2, labels: {app: onced}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
---
apiVersion: v1
kind: Pod
metadata:
  name: onced-restore-0
  labels:
    app: onced-restore
    app.kubernetes.io/component: restore
    app.kubernetes.io/instance: onced
    app.kubernetes.io/name: onced
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  securityContext: {runAsNonRoot: true, fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch, seccompProfile: {type: RuntimeDefault}}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
      - labelSelector:
          matchLabels:
            app: onced-restore
        topologyKey: kubernetes.io/hostname
  topologySpreadConstraints:
    - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: onced-restore}}}
  containers:
    - name: restore
      image: registry.example/onced:0.20.0
      securityContext: {runAsUser: 65532, runAsGroup: 65532, readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      args: [restore, "-", --node-id, onced-0, --data-dir, /data]
      stdin: true
      stdinOnce: true
      resources:
        limits:
          memory: 1Gi
        requests:
          cpu: "1"
          memory: 1Gi
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data-onced-0}}]
---
apiVersion: v1
kind: Pod
metadata:
  name: onced-restore-1
  labels:
    app: onced-restore
    app.kubernetes.io/component: restore
    app.kubernetes.io/instance: onced
    app.kubernetes.io/name: onced
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  securityContext: {runAsNonRoot: true, fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch, seccompProfile: {type: RuntimeDefault}}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
      - labelSelector:
          matchLabels:
            app: onced-restore
        topologyKey: kubernetes.io/hostname
  topologySpreadConstraints:
    - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: onced-restore}}}
  containers:
    - name: restore
      image: registry.example/onced:0.20.0
      securityContext: {runAsUser: 65532, runAsGroup: 65532, readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      args: [restore, "-", --node-id, onced-1, --data-dir, /data]
      stdin: true
      stdinOnce: true
      resources:
        limits:
          memory: 1Gi
        requests:
          cpu: "1"
          memory: 1Gi
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data-onced-1}}]
---
apiVersion: v1
kind: Pod
metadata:
  name: onced-restore-2
  labels:
    app: onced-restore
    app.kubernetes.io/component: restore
    app.kubernetes.io/instance: onced
    app.kubernetes.io/name: onced
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  securityContext: {runAsNonRoot: true, fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch, seccompProfile: {type: RuntimeDefault}}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
      - labelSelector:
          matchLabels:
            app: onced-restore
        topologyKey: kubernetes.io/hostname
  topologySpreadConstraints:
    - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: onced-restore}}}
  containers:
    - name: restore
      image: registry.example/onced:0.20.0
      securityContext: {runAsUser: 65532, runAsGroup: 65532, readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      args: [restore, "-", --node-id, onced-2, --data-dir, /data]
      stdin: true
      stdinOnce: true
      resources:
        limits:
          memory: 1Gi
        requests:
          cpu: "1"
          memory: 1Gi
      volumeMounts: [{name: data, mountPath: /data}]
  volumes: [{name: data, persistentVolumeClaim: {claimName: data-onced-2}}]
