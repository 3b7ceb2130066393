"""Real servers and faulty networks for all tests and benchmarks in Python. It needs only the standard library.

Put the folder `tests` on `PYTHONPATH` to import it.

- `server` starts servers, and `resp` talks to them. `aio` offers both to asyncio programs.
- `group` starts a primary with its replicas and Sentinels, and `cluster` a cluster.
- `haproxy` starts a real HAProxy.
- `partition` cuts a server off from its group, but not from its clients.
- `polling` asks a server that may be down.
- `proxy` damages the bytes of a connection, and `network` holds back single commands.
- `states` puts a server into a quarantine and other transient states, for tests in any language.
- `writes` is another application, which checks that none of its acknowledged writes is lost.
- `paths`, `ports` and `waiting` are what the others share.
"""
