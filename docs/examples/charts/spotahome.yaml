# Resources for Spotahome's Redis operator 3.3.0. Clients know the group as `mymaster`.
# Read "Charts and operators" in docs/containers.md first.
# The CRD in the operator's chart lacks `customReadinessProbe`. Replace it with the one in the operator's folder `manifests`.
apiVersion: databases.spotahome.com/v1
kind: RedisFailover
metadata: {name: locks}
spec:
  sentinel:
    replicas: 3
    customConfig: [down-after-milliseconds 5000, failover-timeout 4000, parallel-syncs 2]
  redis:
    replicas: 3 # This number includes the primary.
    image: registry.example.com/redislock:0.13.0
    # Don't put the module's settings into customConfig. The operator sends those only after a server has started.
    command: [
      redis-server, /redis/redis.conf,
      --loadmodule, /usr/lib/redis/modules/libredislock.so, replicas, "2",
      # Only for a new installation! This erases existing data: see "Existing servers" in docs/setup.md.
      --appendonly, "yes",
      --tcp-keepalive, "10", --repl-diskless-sync, "yes", --repl-diskless-sync-delay, "0",
    ]
    # The operator's own probe accepts a replica whose full sync has not begun yet. A drain could then evict the next pod,
    # so the primary would lose its majority, and holders their locks.
    customReadinessProbe:
      initialDelaySeconds: 30
      timeoutSeconds: 5
      exec:
        command:
          - sh
          - -c
          - |
            [ -z "$REDIS_PASSWORD" ] || export REDISCLI_AUTH="$REDIS_PASSWORD"
            redis-cli INFO replication | grep -q -e ^role:master -e ^master_link_status:up
    shutdownConfigMap: locks-stop-hook
    terminationGracePeriod: 60
    storage:
      persistentVolumeClaim:
        metadata: {name: locks-data}
        spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
# The operator's own stop script sends a plain SENTINEL FAILOVER, which causes a quarantine. This one runs our stop hook.
apiVersion: v1
kind: ConfigMap
metadata: {name: locks-stop-hook}
data:
  shutdown.sh: |
    [ -z "$REDIS_PASSWORD" ] || export REDISCLI_AUTH="$REDIS_PASSWORD"
    export REDISLOCK_SENTINELS="$(getent hosts locks-sentinels | cut -d ' ' -f 1)"
    exec /usr/share/redislock/stop-hook.sh
---
# The stop hook must reach each Sentinel by its own address, so this Service is headless.
apiVersion: v1
kind: Service
metadata: {name: locks-sentinels}
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: locks, app.kubernetes.io/component: sentinel}
  ports: [{name: sentinel, port: 26379}]
