# The suites of `make test` and `make test-all`.

# Runs only the tests that have this in their name, in each of SUITES: `make test TEST=expiry`.
export TEST ?=
SUITES := test test-all unit module integration rust-clients planted worlds valgrind python node java go php clients \
	recipes monitoring containers operations script-tests switches partitions systemd
# What `make test` leaves to `make test-all`: the long searches, and the tests on servers that compute for seconds.
SLOW_IN_CORE := small_worlds:: no_short_history no_random_history ten_thousand_histories the_work_grows_about_linearly \
	whatever_the_network_does beside_any_burst
SLOW_IN_MODULE := access::table:: differential:: every_command:: full_cluster:: full_memory:: io_threads:: long_cells:: \
	waiting::contention:: waiting::races:: a_replica_does_not_grow a_waiter_takes_at_most binary_safe_in_the_aof \
	deadlocks::every_request during_a_rehash eviction_settles leak_no_memory locks_are_defragmented \
	macquire::opposite_orders restored_under_every_policy slot_migrations_under_load use_no_memory
SLOW_IN_CLIENTS := simulation:: admission:: bursts::all_tasks careless:: distant_nodes:: matrix:: overlaps:: passwords:: \
	cancelling_a_wait_does_not_release holding::memory_does_not_grow uncontended_locks_use_one_connection
export SLOW := $(SLOW_IN_CORE) $(SLOW_IN_MODULE) $(SLOW_IN_CLIENTS)
# How many Rust tests of one suite run at once on real servers. Those of `make test` compute for only a tenth of their time.
THREADS = $$((2 * $$(nproc)))
module rust-clients: THREADS = $$(($$(nproc) == 1 ? 6 : 12))
# The module that tests load in place of the debug build.
MODULE ?=
# With yes, the suites are repeated on further servers, libraries and platforms, and with the last release.
export THOROUGH ?=
# The usual run repeats the same cases of the property tests. A thorough one draws new cases.
ifneq ($(THOROUGH),yes)
export PROPTEST_RNG_SEED ?= 1
endif

# zsh does not expand the tilde in MODULE=~/file, and bash doesn't between quotes.
QUOTED_MODULE = "$(patsubst ~/%,$(HOME)/%,$(or $(MODULE),$(DEBUG_MODULE)))"
SERVER_NAMES = $$(scripts/servers.sh $(SERVER))
# The start of a command that runs tests: it brings the servers, and names them and the module.
ON_SERVERS = servers=$(SERVER_NAMES); \
	export REDISLOCK_SERVERS=$$servers REDISLOCK_MODULE=$(QUOTED_MODULE) RUST_TEST_THREADS=$(THREADS);
RUST_SUITE = scripts/suite.sh scripts/cargo-test.sh $@ $(WORKSPACE) --no-fail-fast
PYTEST_SUITE = . scripts/python.sh; use_python; scripts/suite.sh pytest -k "$$TEST"
PROOF = CARGO="$(CARGO)" SEED="$(SEED)" WORKSPACE="$(WORKSPACE)" proof/run.sh

# The tests on servers put paths into commands and configuration files without quotes.
ifneq ($(filter-out unit,$(filter $(SUITES),$(MAKECMDGOALS))),)
ifneq ($(word 2,$(CURDIR)),)
$(error the tests can't run in a folder whose path has a space. Move or clone "$(CURDIR)" to another place)
else ifneq ($(word 2,$(TARGET)),)
$(error the tests can't use a CARGO_TARGET_DIR whose path has a space: "$(TARGET)")
endif
endif

# It is an error if TEST selects no test in the whole command: see scripts/suite.sh. So the outermost make runs its suites in
# turn, and the recipe of the last one checks.
ifneq ($(TEST),)
ifndef TESTS_RAN
export TESTS_RAN := $(TARGET)/tests-ran-$(shell date +%s)-$(shell echo $$PPID)
LAST_SUITE := $(lastword $(filter $(SUITES),$(MAKECMDGOALS)))
.NOTPARALLEL:
endif
endif
REQUIRE_A_TEST = $(if $(filter $@,$(LAST_SUITE)), \
	rm "$(TESTS_RAN)" 2>/dev/null || { echo "FAILED: no test has run: TEST=$$TEST selects none" >&2; exit 1; })

# Install what `make test` needs (asks for root only where something is missing).
.PHONY: setup
setup:
	@scripts/setup.sh build test

# Bring the server of `make test` to target/servers (all of them: SERVER="all module").
.PHONY: servers
servers:
	@scripts/servers.sh $(SERVER)

# Build the module, the CLI and all tests without optimization: target/debug.
.PHONY: debug
debug:
	$(CARGO) build $(WORKSPACE) --lib --bins --tests --example leader --example worker

# Run the tests that need no server: unit, property, exhaustive, simulation. They only compute, so they yield the processor
# to tests whose leases could expire.
.PHONY: unit
unit:
	@nice $(RUST_SUITE) --lib --bins -- $(TEST) $(SKIP)
	@$(REQUIRE_A_TEST)

# Run the module's tests (SERVER, TEST).
.PHONY: module
module: debug
	@$(ON_SERVERS) $(RUST_SUITE) --test module -- $(TEST) $(SKIP)
	@$(REQUIRE_A_TEST)

# Tell whether a server passes: the tests of the module, the Rust client and the CLI (SERVER, TEST).
.PHONY: integration
integration: debug
	@$(MAKE) --keep-going --old-file debug module rust-clients
	@$(REQUIRE_A_TEST)

# All test programs but the module's. Choosing them by package would make cargo build the libraries once more.
TEST_SOURCES := $(wildcard $(foreach folder,clients/*/tests crates/*/tests,$(folder)/*.rs $(folder)/*/main.rs))
OTHER_TESTS := faults $(sort $(basename $(notdir $(TEST_SOURCES:/main.rs=))))

# Run all other Rust tests on servers: the client, the CLI, the history checker of `make faults` (SERVER, TEST).
.PHONY: rust-clients
rust-clients: debug
	@$(ON_SERVERS) $(RUST_SUITE) $(addprefix --test ,$(OTHER_TESTS)) -- $(TEST) $(SKIP) --skip=worlds:: --skip=planted::
	@$(ON_SERVERS) $(RUST_SUITE) --doc -- $(TEST)
	@$(REQUIRE_A_TEST)

# Run the worlds of `make faults` once, with their fixed seeds (SERVER, TEST="failover cluster").
.PHONY: worlds
worlds: debug
	@$(ON_SERVERS) $(RUST_SUITE) --test faults -- $(if $(TEST),--exact $(addprefix worlds::,$(TEST:worlds::%=%)),worlds::)
	@$(REQUIRE_A_TEST)

# Build and test the client library for this language (SERVER, TEST).
.PHONY: python node java go php
python: SELECTING = -k
go: SELECTING = -run
python node java go php: debug
	@scripts/setup.sh $@
	@$(ON_SERVERS) scripts/suite.sh clients/$(patsubst go,go/redislock,$@)/test.sh $(if $(TEST),$(SELECTING) "$$TEST")
	@$(REQUIRE_A_TEST)

# Hold the clients to the rules of docs/clients.md (LANGUAGES="python node" for some).
.PHONY: clients
clients: debug
	@scripts/setup.sh $(if $(LANGUAGES),python $(filter node java go php,$(LANGUAGES)),languages)
	@$(ON_SERVERS) scripts/suite.sh tests/clients/run.sh $(LANGUAGES) $(if $(TEST),-k "$$TEST")
	@$(REQUIRE_A_TEST)

# Test this part of the manual with real programs.
.PHONY: recipes monitoring containers
recipes monitoring containers: debug
	@scripts/setup.sh $@
	@$(ON_SERVERS) scripts/suite.sh tests/$@/run.sh $(if $(TEST),-k "$$TEST")
	@$(REQUIRE_A_TEST)

# Run the procedures of the manual under load, with the stop hook (SERVER, TEST).
.PHONY: operations
operations: debug
	@scripts/setup.sh $@
	@$(ON_SERVERS) scripts/suite.sh tests/operations/run.sh $(if $(TEST),"$$TEST")
	@$(REQUIRE_A_TEST)

# Test the scripts of the first commands, `make install`, and the statistics of the benchmarks.
.PHONY: script-tests
script-tests: servers debug
	@scripts/setup.sh python
	@$(ON_SERVERS) $(PYTEST_SUITE) tests/scripts benches/peers
	@$(REQUIRE_A_TEST)

# Check that the model allows what the core does in random histories (SEED).
.PHONY: traces
traces:
	@scripts/setup.sh python
	$(PROOF) traces

SECONDS := 600
FUZZERS := decode_lock decode_record lease_file arguments requests

# Look for inputs that break a rule, for SECONDS in all. What it keeps is in target/fuzz.
.PHONY: fuzz
fuzz:
	@scripts/setup.sh build fuzz
	$(CARGO) fmt --manifest-path fuzz/Cargo.toml --check
	cd fuzz && $(CARGO) build --release --locked --target-dir "$(TARGET)"/fuzz --target "$$(rustc --print host-tuple)"
	for name in $(FUZZERS); do \
		mkdir -p "$(TARGET)"/fuzz/inputs/$$name "$(TARGET)"/fuzz/found; \
		"$(TARGET)"/fuzz/*/release/$$name -max_total_time=$$(($(SECONDS) / $(words $(FUZZERS)))) -len_control=0 \
			-max_len=500 -timeout=10 -verbosity=0 -print_final_stats=1 -dict=fuzz/words.txt \
			-artifact_prefix="$(TARGET)"/fuzz/found/$$name- "$(TARGET)"/fuzz/inputs/$$name 2>&1 | \
			grep -vE 'Uses:|dictionary|^Dictionary'; \
	done
