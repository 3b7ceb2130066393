# The benchmarks and the demos.

# Multiplies the number of passes that `make bench` makes over its tables.
ROUNDS := 1

demo demo-failover bench-peers: MODULE = $(RELEASE_MODULE)

.PHONY: bench
bench: bench-peers ## measure this and other locks, and fill in docs/benchmarks.md (TABLES)

# The script installs what the chosen tables need.
.PHONY: bench-peers
bench-peers:
	@scripts/setup.sh build python
	@$(MAKE) build
	$(ON_SERVERS) ROUNDS=$(ROUNDS) benches/peers/run.sh $(TABLES)

.PHONY: demo
demo: build ## a flash sale on real servers: without a lock, with it, with fences
	$(ON_SERVERS) $(CARGO) run --profile bench --package redislock-client --example flash_sale

# Cut off a primary under Sentinel, and compare SET NX with the module, without and with the setting replicas.
.PHONY: demo-failover
demo-failover: build
	$(ON_SERVERS) PYTHONPATH=tests python3 -B benches/failover/measure.py demo
