apiVersion: v2
name: onced
description: A Raft cluster of onced nodes, or a service with the onced idempotency gateway as its sidecar
type: application
version: 0.20.0
appVersion: 0.20.0
kubeVersion: ">=1.29.0-0" # for sidecar containers
