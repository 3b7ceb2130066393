# Values for Bitnami's Redis chart 23.1.1, with Sentinel.
# Read "Charts and operators" in docs/containers.md first.
commonConfiguration: |-
  loadmodule /modules/libredislock.so replicas 2
  # The chart's default, which any commonConfiguration replaces. If your servers have data, keep the value that they
  # have now, or they start empty.
  appendonly yes
  save ""
  tcp-keepalive 10
  repl-diskless-sync yes
  repl-diskless-sync-delay 0
  # Before a primary stops, the chart pauses its writes and sends SENTINEL FAILOVER. But a paused primary still sends PINGs.
  # If only the replica that was not promoted receives one, it needs a full sync, which causes a quarantine. A long period
  # makes that rarer. Keep it well below repl-timeout (60 seconds), after which a replica drops a silent link.
  repl-ping-replica-period 30
sentinel:
  enabled: true
  # With the chart's default, a crash would block all renewals for a minute, and cost every holder its lock.
  downAfterMilliseconds: 5000
  failoverTimeout: 4000
  parallelSyncs: 2
  # A replica answers PING during its full sync. Without this check, an update would stop the next pod meanwhile, so the
  # primary would lose its majority, and holders their locks. Charts before 23.1.0 ignore this value.
  replicaSyncCheck: true
replica:
  replicaCount: 3 # With Sentinel, this number includes the primary.
  podAntiAffinityPreset: hard
  initContainers:
    - name: module
      image: registry.example.com/redislock-modules:0.13.0
      command: [cp, /usr/lib/redislock/glibc/libredislock.so, /modules/]
      volumeMounts: [{name: modules, mountPath: /modules}]
  extraVolumes: [{name: modules, emptyDir: {}}]
  extraVolumeMounts: [{name: modules, mountPath: /modules}]
