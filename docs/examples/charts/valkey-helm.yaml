# Values for the chart valkey-helm 0.11.0.
# Read "Charts and operators" in docs/containers.md first.
image:
  registry: registry.example.com
  repository: redislock # built with SERVER=valkey/valkey:9
  tag: 0.13.0
valkeyConfig: |
  loadmodule /usr/lib/redis/modules/libredislock.so quarantine yes quarantine-time 30000
  # Only for a new installation! This erases existing data: see "Existing servers" in docs/setup.md.
  appendonly yes
  appendfsync always
  tcp-keepalive 10
# For one server, replace `replica` with these two values. The default strategy would run two primaries at once.
#   dataStorage: {enabled: true, requestedSize: 1Gi}
#   deploymentStrategy: Recreate
replica:
  enabled: true
  replicas: 2
  persistence: {size: 1Gi}
