# Part of a pod's spec, in which an init container gives the module to an unchanged image of the server.
# "Init containers" in docs/containers.md says how to build the init container's image.
initContainers:
  - name: module
    image: redislock-modules:0.13.0 # in your registry
    command: [cp, /usr/lib/redislock/glibc/libredislock.so, /modules/] # for an Alpine server: .../musl/...
    volumeMounts:
      - {name: modules, mountPath: /modules}
containers:
  - name: server
    image: redis:8 # or valkey/valkey:9
    # Only for a new server! This erases existing data: see "Existing servers" in docs/setup.md.
    args: [--loadmodule, /modules/libredislock.so, --appendonly, "yes", --appendfsync, always, --tcp-keepalive, "10"]
    volumeMounts:
      - {name: modules, mountPath: /modules}
volumes:
  - {name: modules, emptyDir: {}}
