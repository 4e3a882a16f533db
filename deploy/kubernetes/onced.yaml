# onced on Kubernetes: three nodes. Make all changes in your copy of this file: the next `kubectl apply` undoes
# `kubectl scale` and `kubectl set image`.
#
# Apply a change only if `kubectl exec onced-0 -- onced status` succeeds. While onced-0 is down, an update still stops
# onced-2, and the quorum is lost.
#
# scripts/manifests generates this file from deploy/helm/onced. docs/kubernetes.md has the procedures.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: onced
  labels:
    app: onced
    app.kubernetes.io/name: "onced"
    app.kubernetes.io/instance: "onced"
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.20.0"
spec: {maxUnavailable: 1, selector: {matchLabels: {app: onced}}}
---
apiVersion: v1
kind: Service
metadata:
  name: onced-peers
  labels:
    app: onced
    app.kubernetes.io/name: "onced"
    app.kubernetes.io/instance: "onced"
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.20.0"
spec:
  clusterIP: None
  # A pod is ready only once it has found the others. Without a quorum none is, though all still replay responses.
  publishNotReadyAddresses: true
  selector: {app: onced}
  ports: [{name: raft, port: 7001}, {name: api, port: 8001}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: onced
  labels:
    app: onced
    app.kubernetes.io/name: "onced"
    app.kubernetes.io/instance: "onced"
    app.kubernetes.io/component: node
    app.kubernetes.io/version: "0.20.0"
  annotations: {onced/pods: "6cf6eee00cfe0e83cc93a421ccfbdeb0a9af3af99b19c200600b0bb62a561fd8"} # shows the chart whether an upgrade replaces pods
spec:
  serviceName: onced-peers
  replicas: 3
  podManagementPolicy: Parallel # the first start needs all pods at once
  minReadySeconds: 35
  selector: {matchLabels: {app: onced}}
  updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 0}}
  template:
    metadata:
      labels:
        app: onced
        app.kubernetes.io/component: node
        app.kubernetes.io/instance: onced
        app.kubernetes.io/name: onced
    spec:
      terminationGracePeriodSeconds: 60 # a node stops within 30 s, after its drain delay
      automountServiceAccountToken: false
      securityContext: {runAsNonRoot: true, fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch, seccompProfile: {type: RuntimeDefault}}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app: onced
            topologyKey: kubernetes.io/hostname
      topologySpreadConstraints:
        - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: onced}}}
      containers:
        - name: onced
          image: registry.example/onced:0.20.0
          securityContext: {runAsUser: 65532, runAsGroup: 65532, readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          env:
            - {name: ONCED_NODE_ID, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ONCED_DATA_DIR, value: /data}
            - {name: ONCED_RAFT_ADDR, value: ":7001"}
            - {name: ONCED_RAFT_ADVERTISE, value: "$(ONCED_NODE_ID).onced-peers:7001"}
            # The initial members. The list stays the same when nodes are added or removed.
            - {name: ONCED_PEERS, value: "onced-0=onced-0.onced-peers:7001,onced-1=onced-1.onced-peers:7001,onced-2=onced-2.onced-peers:7001"}
            - {name: ONCED_AWAIT_BOOTSTRAP, value: "true"}
            - {name: ONCED_HTTP_ADDR, value: ":8001"}
            - {name: ONCED_TLS, value: /etc/onced/onced.pem}
            - {name: ONCED_OPEN_METRICS, value: "true"} # for Prometheus
            - {name: ONCED_LOG_FORMAT, value: json}
            - {name: ONCED_DRAIN_DELAY, value: 5s} # until every load balancer has noticed
          ports: [{name: api, containerPort: 8001}, {name: raft, containerPort: 7001}]
          startupProbe: {httpGet: {path: /livez, port: api, scheme: HTTPS}, periodSeconds: 2, failureThreshold: 60}
          livenessProbe: {httpGet: {path: /livez, port: api, scheme: HTTPS}, periodSeconds: 10, failureThreshold: 6}
          # A new pod has a new address, and DNS caches keep the old one for 30 s. The next pod must not stop before that.
          # minReadySeconds is not enough: drains of hosts ignore it, and so do updates of Parallel pods in older Kubernetes.
          readinessProbe: {httpGet: {path: /readyz, port: api, scheme: HTTPS}, initialDelaySeconds: 35, periodSeconds: 2, failureThreshold: 2}
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: "1"
              memory: 1Gi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: cluster, mountPath: /etc/onced, readOnly: true}
      volumes:
        - {name: cluster, secret: {secretName: "onced-cluster", defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 20Gi}}}
