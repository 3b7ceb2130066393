# Values for Bitnami's Redis chart 23.1.1, without Sentinel. If you don't need the replicas, add `architecture: standalone`.
# Read "Charts and operators" in docs/containers.md first.
commonConfiguration: |-
  loadmodule /modules/libredislock.so quarantine yes quarantine-time 30000
  # The chart's default, which any commonConfiguration replaces. If your servers have data, keep the value that they
  # have now, or they start empty.
  appendonly yes
  appendfsync always
  save ""
  tcp-keepalive 10
master: &module
  initContainers:
    - name: module
      image: registry.example.com/redislock-modules:0.13.0
      command: [cp, /usr/lib/redislock/glibc/libredislock.so, /modules/]
      volumeMounts: [{name: modules, mountPath: /modules}]
  extraVolumes: [{name: modules, emptyDir: {}}]
  extraVolumeMounts: [{name: modules, mountPath: /modules}]
replica:
  <<: *module
  replicaCount: 2
