# What only `make test-all THOROUGH=yes` runs, and the long searches for bugs.

# For `make faults`: the first seed (a new one), how long to go on with others, and one of the worlds (all).
SEED ?=
MINUTES ?= 10
WORLD ?=
# For `make differential`, which also takes SEED and MINUTES: one mode, such as cluster+allkeys (all).
MODE ?=

CARGO_TEST = $(CARGO) test $(WORKSPACE) --no-fail-fast

# Kill, cut, step and fill real servers under 50 users, and check what they were told (SEED, MINUTES, WORLD).
.PHONY: faults
faults: SERVER = default production
faults: MODULE = $(RELEASE_MODULE)
faults: build
	$(ON_SERVERS) SEED=$(SEED) MINUTES=$(MINUTES) WORLD=$(WORLD) \
		$(CARGO_TEST) --test faults -- --ignored --nocapture --exact new_seeds

# Compare servers with and without the module under random commands (SERVER, MODE, SEED, MINUTES).
.PHONY: differential
differential: SERVER = all module sanitizer
differential: debug
	$(ON_SERVERS) SEED=$(SEED) MINUTES=$(MINUTES) MODE=$(MODE) \
		$(CARGO_TEST) --test module -- --ignored --nocapture differential::new_seeds

# Let Z3 check the model of the failover protocol: see proof/README.md.
.PHONY: proof
proof:
	@scripts/setup.sh python
	$(PROOF)

# Build earlier releases and copies with planted faults, for tests: target/variants.
.PHONY: variants
variants:
	scripts/variants.sh $(WORKSPACE)

# Let the history checker of `make faults` find the seeded bugs of `make variants`, and check groups with two releases.
.PHONY: planted
planted: debug
	@$(ON_SERVERS) $(RUST_SUITE) --test faults -- --include-ignored $(or $(TEST),planted:: mixed::) --skip=worlds:: --skip=new_seeds
	@$(REQUIRE_A_TEST)

# Let that suite find a planted fault in each of the nine rules.
.PHONY: clients-planted
clients-planted: debug
	$(ON_SERVERS) tests/clients/test.sh

# Run the memory tests, on Debian's Redis: valgrind can follow its allocator.
.PHONY: valgrind
valgrind: SERVER = redis-7.0
valgrind: debug
	@scripts/setup.sh $@
	@$(ON_SERVERS) $(RUST_SUITE) --test module --test tool -- --ignored $(or $(TEST),valgrind)
	@$(REQUIRE_A_TEST)

# Check that twenty Sentinel failovers under load give no lease of ten minutes a second holder.
.PHONY: switches
switches: debug
	@scripts/setup.sh python
	@$(ON_SERVERS) $(PYTEST_SUITE) --capture no tests/sentinel/test_switches.py
	@$(REQUIRE_A_TEST)

# The same for twenty partitions of the primary that heal just after Sentinel's promotion.
.PHONY: partitions
partitions: debug
	@scripts/setup.sh python
	@$(ON_SERVERS) $(PYTEST_SUITE) --capture no tests/sentinel/test_partitions.py
	@$(REQUIRE_A_TEST)

# Run Debian's Redis and Valkey with our package and drop-in, on three hosts under real systemd (as root; TEST).
.PHONY: systemd
systemd: debug
	@scripts/setup.sh $@
	@REDISLOCK_MODULE=$(QUOTED_MODULE) scripts/suite.sh tests/systemd/run.sh $(if $(TEST),-k "$$TEST")
	@$(REQUIRE_A_TEST)

# Test the client library for Python with its oldest dependencies, and install it from a wheel and from git.
.PHONY: python-versions
python-versions: debug
	@scripts/setup.sh python
	$(ON_SERVERS) clients/python/test-versions.sh

# Install the client library for Node.js in the ways that its README names.
.PHONY: node-install
node-install: debug
	@scripts/setup.sh node
	$(ON_SERVERS) clients/node/test-install.sh

# Install the Rust client and the Redlock coordinator outside the checkout, and take a lock with each.
.PHONY: rust-install
rust-install: debug
	$(ON_SERVERS) clients/rust/tests/install.py

# Install, upgrade and remove the Debian package on a copy of this machine (as root).
.PHONY: package-test
package-test: release
	@scripts/setup.sh package
	tests/package/run.sh

# Compile for macOS, and try an unoptimized module for ARM in a server under qemu.
.PHONY: platforms
platforms:
	@scripts/setup.sh $@
	$(ON_SERVERS) tests/dist/quick.sh
