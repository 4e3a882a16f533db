# A service with the gateway as its sidecar, for the cluster of onced.yaml. Set the service's image, and the path of its
# probe. It must listen on 127.0.0.1:9900, and not run as root. The key scope in the annotation onced/config is right only if
# Authorization alone tells your callers apart: see docs/gateway/key-scope.md.
#
# If you move from gateways inside the nodes, keep their ONCED_SERVICE and ONCED_GATEWAY_KEY, and set ONCED_SERVICE to "@none" if they had
# no name. With another service name, existing keys no longer match, so retries run again.
#
# scripts/manifests generates this file from deploy/helm/onced. docs/kubernetes.md has the procedures.
apiVersion: v1
kind: Service
metadata:
  name: payments
  labels:
    app: payments
    app.kubernetes.io/name: "onced"
    app.kubernetes.io/instance: "onced"
    app.kubernetes.io/component: gateway
    app.kubernetes.io/version: "0.20.0"
spec:
  selector: {app: payments}
  ports: [{name: http, port: 80, targetPort: gateway}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: payments
  labels:
    app: payments
    app.kubernetes.io/name: "onced"
    app.kubernetes.io/instance: "onced"
    app.kubernetes.io/component: gateway
    app.kubernetes.io/version: "0.20.0"
spec:
  replicas: 3
  selector: {matchLabels: {app: payments}}
  template:
    metadata:
      labels:
        app: payments
        app.kubernetes.io/component: gateway
        app.kubernetes.io/instance: onced
        app.kubernetes.io/name: onced
      annotations:
        onced/config: 'namespace: authorization'
    spec:
      terminationGracePeriodSeconds: 150 # the gateway's longest shutdown, plus 35 s for the service
      securityContext: {runAsNonRoot: true, fsGroup: 65532, fsGroupChangePolicy: OnRootMismatch, seccompProfile: {type: RuntimeDefault}}
      topologySpreadConstraints:
        - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {app: payments}}}
      # The service is an init container that keeps running. Kubernetes stops it after the gateway, whose requests in
      # flight need it. Its probe goes through the gateway, since the service listens on 127.0.0.1 alone.
      initContainers:
        - image: registry.example/payments:1
          name: payments
          readinessProbe:
            failureThreshold: 2
            httpGet:
              path: /healthz
              port: 9001
            periodSeconds: 2
          restartPolicy: Always
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
      containers:
        - name: onced
          image: registry.example/onced:0.20.0
          securityContext: {runAsUser: 65532, runAsGroup: 65532, readOnlyRootFilesystem: true, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
          args: [gateway]
          env:
            - {name: ONCED_NODES, value: "onced-0.onced-peers:8001,onced-1.onced-peers:8001,onced-2.onced-peers:8001"}
            - {name: ONCED_TLS, value: /etc/onced/onced-ca.pem}
            - {name: ONCED_TOKEN_FILE, value: /etc/onced/token}
            - {name: ONCED_LISTEN, value: ":9001"}
            - {name: ONCED_INSECURE, value: "true"} # clients reach it in plain text
            - {name: ONCED_SERVICE, value: "payments"}
            - {name: ONCED_UPSTREAM, value: "http://127.0.0.1:9900"}
            - {name: ONCED_METRICS_ADDR, value: ":9101"}
            - {name: ONCED_DRAIN_DELAY, value: 5s}
            - {name: ONCED_CONFIG, value: /etc/onced-config/onced.yaml}
          ports: [{name: gateway, containerPort: 9001}, {name: metrics, containerPort: 9101}]
          readinessProbe: {httpGet: {path: /readyz, port: metrics}, periodSeconds: 2, failureThreshold: 2}
          livenessProbe: {httpGet: {path: /livez, port: metrics}, periodSeconds: 10, failureThreshold: 6}
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 100m
              memory: 128Mi
          volumeMounts:
            - {name: onced, mountPath: /etc/onced, readOnly: true}
            - {name: onced-config, mountPath: /etc/onced-config, readOnly: true}
      volumes:
        - {name: onced, secret: {secretName: "payments-onced", defaultMode: 0440}}
        - {name: onced-config, downwardAPI: {items: [{path: onced.yaml, fieldRef: {fieldPath: "metadata.annotations['onced/config']"}}]}}
