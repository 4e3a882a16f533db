# Three nodes and a gateway on one machine, for development:
#
#   docker compose up --build --wait
#   curl -i http://127.0.0.1:8001/create -d '{"idempotencyKey":"order-1","data":{"item":"book"}}'
#   docker compose kill n1
#   curl -i http://127.0.0.1:8002/create -d '{"idempotencyKey":"order-1","data":{"item":"book"}}'
#   docker compose exec n2 onced status
#
# The gateway on port 9001 forwards to port 9900 of this machine, or to the URL in ONCED_UPSTREAM. On
# Linux, a container cannot reach a service that listens only on 127.0.0.1.
#
# Do not use this file in production (see docs/deploy.md). It has no TLS, so every container on its
# network has admin rights. `docker compose down --volumes` deletes all idempotency keys, and the next
# `docker compose up` forms an empty cluster, in which every retry runs again.
name: onced

x-node: &node
  build: .
  restart: unless-stopped
  stop_grace_period: 60s # a node stops within 30 s
  healthcheck:
    test: [CMD, onced, ready]
    interval: 5s
    start_period: 60s

x-node-environment: &node-environment
  ONCED_PEERS: n1=n1:7001,n2=n2:7001,n3=n3:7001
  ONCED_RAFT_ADDR: ":7001"
  ONCED_HTTP_ADDR: ":8001"
  # A node refuses other names than these and its own, so that no web page can use the published ports.
  ONCED_HTTP_NAMES: onced-n1-1,onced-n2-1,onced-n3-1,host.docker.internal
  ONCED_INSECURE: "true"

services:
  n1:
    <<: *node
    environment: {<<: *node-environment, ONCED_NODE_ID: n1, ONCED_RAFT_ADVERTISE: "n1:7001", ONCED_ADDR: "n1:8001"}
    volumes: ["n1:/data"]
    ports: ["127.0.0.1:8001:8001"]
  n2:
    <<: *node
    environment: {<<: *node-environment, ONCED_NODE_ID: n2, ONCED_RAFT_ADVERTISE: "n2:7001", ONCED_ADDR: "n2:8001"}
    volumes: ["n2:/data"]
    ports: ["127.0.0.1:8002:8001"]
  n3:
    <<: *node
    environment: {<<: *node-environment, ONCED_NODE_ID: n3, ONCED_RAFT_ADVERTISE: "n3:7001", ONCED_ADDR: "n3:8001"}
    volumes: ["n3:/data"]
    ports: ["127.0.0.1:8003:8001"]

  # Forms the cluster if there is none. Docker does not run it when it restarts nodes, so nodes that have lost their volumes wait.
  bootstrap:
    build: .
    command: [node, bootstrap]
    restart: on-failure:10 # the nodes may not listen yet
    depends_on: [n1, n2, n3]
    environment: {ONCED_ADDR: "n1:8001"}

  gateway:
    build: .
    command: [gateway]
    restart: unless-stopped
    stop_grace_period: 150s # requests in flight may take 110 s. If they are cut off, their outcome is unknown
    depends_on: # the gateway also stops before the nodes
      bootstrap: {condition: service_completed_successfully}
      n1: {condition: service_healthy}
      n2: {condition: service_healthy}
      n3: {condition: service_healthy}
    environment:
      ONCED_NODES: n1:8001,n2:8001,n3:8001
      ONCED_LISTEN: ":9001"
      ONCED_INSECURE: "true"
      ONCED_SERVICE: payments # scopes the idempotency keys
      ONCED_NAMESPACE: ${ONCED_NAMESPACE:-authorization} # the key scope: see docs/gateway/key-scope.md
      ONCED_UPSTREAM: ${ONCED_UPSTREAM:-http://host.docker.internal:9900}
    extra_hosts: ["host.docker.internal:host-gateway"]
    ports: ["127.0.0.1:9001:9001"]

volumes:
  n1:
  n2:
  n3:
