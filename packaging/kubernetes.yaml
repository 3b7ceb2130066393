# A primary, two replicas and three Sentinels, for locks that survive a failover. docs/containers.md has the steps.
# It needs a Secret `locks` with the key `password`, and the image of the Dockerfile.
apiVersion: v1
kind: ConfigMap
metadata:
  name: locks
data:
  redis.conf: |
    loadmodule /usr/lib/redis/modules/libredislock.so replicas 2 quarantine-time 30000
    appendonly yes
    appendfsync always
    maxmemory-policy noeviction
    timeout 0
    tcp-keepalive 10
    repl-backlog-size 16mb

  sentinel.conf: |
    sentinel resolve-hostnames yes
    sentinel announce-hostnames yes
    sentinel down-after-milliseconds locks 5000
    sentinel failover-timeout locks 30000
    sentinel parallel-syncs locks 2

  common.sh: |
    # Prints the primary that at least $1 Sentinels name.
    named_primary() {
        for sentinel in $REDISLOCK_SENTINELS; do
            timeout 3 redis-cli -h "${sentinel%:*}" -p "${sentinel#*:}" SENTINEL GET-MASTER-ADDR-BY-NAME locks 2>/dev/null |
                awk -v port="$REDISLOCK_PORT" 'NR == 1 { host = $0 } NR == 2 && $0 == port { print host }'
        done | sort | uniq -c | awk -v least="$1" '$1 >= least { print $2; exit }'
    }

    # The password as a word of a configuration file, whatever characters it has.
    password=\"$(printf %s "$REDISCLI_AUTH" | sed 's/["\\]/\\&/g')\"
    umask 077

  start-server.sh: |
    set -eu
    . /config/common.sh

    # The Sentinels decide the role. A server that trusted its own file could come back as a second primary.
    until primary=$(named_primary 2) && [ -n "$primary" ]; do
        echo "waiting for two Sentinels to name the same primary"
        sleep 1
    done

    # Sentinel sends CONFIG REWRITE, so the server gets a copy that it can write.
    {
        cat /config/redis.conf
        echo "port $REDISLOCK_PORT"
        printf 'requirepass %s\n' "$password"
        printf 'masterauth %s\n' "$password"
        echo "replica-announce-ip $ADDRESS"
        [ "$primary" = "$ADDRESS" ] || echo "replicaof $primary $REDISLOCK_PORT"
    } >/data/redis.conf

    exec redis-server /data/redis.conf --dir /data

  start-sentinel.sh: |
    set -eu
    . /config/common.sh

    # Sentinel keeps its identity and the current primary in this file, so only its first start writes it.
    if [ ! -e /data/sentinel.conf ]; then
        primary=$(named_primary 1)
        {
            echo "port $SENTINEL_PORT"
            printf 'requirepass %s\n' "$password"
            echo "sentinel announce-ip $ADDRESS"
            echo "sentinel monitor locks ${primary:-$FIRST_PRIMARY} $REDISLOCK_PORT 2"
            printf 'sentinel auth-pass locks %s\n' "$password"
            cat /config/sentinel.conf
        } >/data/sentinel.new
        mv /data/sentinel.new /data/sentinel.conf
    fi

    exec redis-server /data/sentinel.conf --sentinel
---
# The servers find each other by name before they are ready: a primary is not ready without its replicas.
apiVersion: v1
kind: Service
metadata:
  name: locks
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: locks}
  ports:
    - {name: redis, port: 6379}
---
apiVersion: v1
kind: Service
metadata:
  name: locks-sentinel
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: locks-sentinel}
  ports:
    - {name: sentinel, port: 26379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: locks
spec:
  # One more than the module's setting `replicas`.
  replicas: 3
  serviceName: locks
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: locks}
  template:
    metadata:
      labels: {app: locks}
    spec:
      # The stop hook may wait for a missing replica before it switches.
      terminationGracePeriodSeconds: 60
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: locks}
      containers:
        - name: server
          image: redislock:0.4.0 # in your registry
          command: [sh, /config/start-server.sh]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: ADDRESS, value: $(POD).locks.$(NAMESPACE).svc}
            - {name: REDISLOCK_PORT, value: "6379"}
            - name: REDISLOCK_SENTINELS
              value: >-
                locks-sentinel-0.locks-sentinel.$(NAMESPACE).svc:26379
                locks-sentinel-1.locks-sentinel.$(NAMESPACE).svc:26379
                locks-sentinel-2.locks-sentinel.$(NAMESPACE).svc:26379
            - {name: REDISCLI_AUTH, valueFrom: {secretKeyRef: {name: locks, key: password}}}
            - {name: REDISLOCK_SENTINEL_AUTH, valueFrom: {secretKeyRef: {name: locks, key: password}}}
          ports:
            - {name: redis, containerPort: 6379}
          readinessProbe:
            exec:
              command: [/usr/share/redislock/ready-probe.sh]
            periodSeconds: 2
            timeoutSeconds: 2
          lifecycle:
            preStop:
              exec:
                command: [/usr/share/redislock/stop-hook.sh]
          resources:
            requests: {cpu: 100m, memory: 256Mi}
          volumeMounts:
            - {name: config, mountPath: /config}
            - {name: data, mountPath: /data}
      volumes:
        - {name: config, configMap: {name: locks}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
# The Sentinels have pods of their own: a sidecar would stop while the server's hook needs it.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: locks-sentinel
spec:
  replicas: 3
  serviceName: locks-sentinel
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: locks-sentinel}
  template:
    metadata:
      labels: {app: locks-sentinel}
    spec:
      enableServiceLinks: false
      securityContext: {runAsNonRoot: true, runAsUser: 999, runAsGroup: 999, fsGroup: 999}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: locks-sentinel}
      containers:
        - name: sentinel
          image: redislock:0.4.0 # in your registry
          command: [sh, /config/start-sentinel.sh]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: ADDRESS, value: $(POD).locks-sentinel.$(NAMESPACE).svc}
            - {name: FIRST_PRIMARY, value: locks-0.locks.$(NAMESPACE).svc}
            - {name: REDISLOCK_PORT, value: "6379"}
            - {name: SENTINEL_PORT, value: "26379"}
            - name: REDISLOCK_SENTINELS
              value: >-
                locks-sentinel-0.locks-sentinel.$(NAMESPACE).svc:26379
                locks-sentinel-1.locks-sentinel.$(NAMESPACE).svc:26379
                locks-sentinel-2.locks-sentinel.$(NAMESPACE).svc:26379
            - {name: REDISCLI_AUTH, valueFrom: {secretKeyRef: {name: locks, key: password}}}
          ports:
            - {name: sentinel, containerPort: 26379}
          readinessProbe:
            exec:
              command: [sh, -c, 'redis-cli -h "$ADDRESS" -p "$SENTINEL_PORT" SENTINEL CKQUORUM locks | grep -q ^OK']
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests: {cpu: 20m, memory: 32Mi}
          volumeMounts:
            - {name: config, mountPath: /config}
            - {name: data, mountPath: /data}
      volumes:
        - {name: config, configMap: {name: locks}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: locks
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: locks}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: locks-sentinel
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: locks-sentinel}
