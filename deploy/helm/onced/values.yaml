# A release is either the nodes of a cluster or, with gateway.service, one service with its gateway.
# docs/kubernetes.md has the recipes.

image:
  repository: registry.example/onced # from the release's onced_VERSION_image.tar
  tag: "" # default: the release of this chart
  pullSecrets: [] # names of Secrets

fullnameOverride: "" # default: the release's name, with "-onced" unless it contains that
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""

# The nodes

# An existing Secret with the entry onced.pem, from `onced cert init`.
clusterSecret: onced-cluster

# For the first install of all: --set bootstrap=$(date +%s). This allows a new, empty cluster for 15 minutes, so the
# value is harmless in a file. With "manual", the nodes wait for `onced node bootstrap`.
bootstrap: ""

replicas: 3
# How many nodes the cluster began with. Never change it, except for a restore.
initialReplicas: 3

# Settings of `onced serve`, as in its YAML file, such as {ttl: 96h}.
config: {}

resources:
  requests: {cpu: "1", memory: 1Gi}
  limits: {memory: 1Gi}

storage:
  size: 20Gi
  className: "" # default: that of the Kubernetes cluster

spread:
  hosts: required # or preferred, to try it on fewer hosts than nodes
  zones: preferred # or required, if every host has the label topology.kubernetes.io/zone

update:
  partition: 0 # pods below this number are not updated
  onDelete: false # true: a pod is updated only when you delete it
  # How long a new pod counts as not ready, and how long an update waits after that. It must exceed the time for which
  # your DNS caches names.
  settleSeconds: 35

backup:
  enabled: false
  schedule: "0 * * * *"
  # Each run replaces /backup/onced.backup, once the new file is complete. Give a volume, an upload, or both.
  volume: {} # such as {persistentVolumeClaim: {claimName: onced-backups}}
  upload: {} # a container of yours (image, args, envFrom, …) that then copies the file elsewhere
  resources:
    requests: {cpu: 100m, memory: 64Mi}
    limits: {memory: 256Mi}

# For `helm template` alone: print empty volumes, and a pod for each that fills it from a backup.
restore: false

# A service with its gateway

gateway:
  service: "" # the service's name. It is part of every key: never change it
  replicas: 3
  # Your container (image, env, resources, …). It listens on 127.0.0.1, and does not run as root.
  container: {}
  port: 9900
  healthPath: /healthz # a path of your service that answers 200
  volumes: [] # for your container
  serviceAccountName: ""
  # An existing Secret with the entries onced-ca.pem and token, mounted at /etc/onced. Default: SERVICE-onced.
  secret: ""
  # From another namespace: onced-0.onced-peers.NAMESPACE:8001, …
  nodes: ["onced-0.onced-peers:8001", "onced-1.onced-peers:8001", "onced-2.onced-peers:8001"]
  # Settings of `onced gateway`, as in its YAML file, with the routes.
  config: {}
  terminationGracePeriodSeconds: 150 # the gateway may take 115 s, and your service has the rest
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 256Mi}
