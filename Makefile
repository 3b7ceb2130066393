# redislock: `make help` lists what there is to do.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
MAKEFLAGS += --no-print-directory

CARGO ?= cargo
PORT ?= 6379
TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
MODULE_FILE := libredislock.$(if $(filter Darwin,$(shell uname)),dylib,so)
DEBUG_MODULE := $(TARGET)/debug/$(MODULE_FILE)
RELEASE_MODULE := $(TARGET)/release/$(MODULE_FILE)
# Another server for `make run` and for tests: its path, or a name of scripts/servers.txt. For the tests of the
# module and `make faults` also NAME+production, or `production` for the newest server of each family in that configuration.
SERVER ?=
# Where `make install` puts everything. DESTDIR goes before it, for those who make packages.
PREFIX ?= /usr/local
# What all tests are built from. For another choice of packages and features, cargo builds the libraries once more.
WORKSPACE := --workspace --features redislock-client/blocking,redislock-client/tls
# How many tests run at once on real servers. They wait more than they compute.
THREADS ?= $(shell echo $$((2 * $$(nproc))))
# One more word for `make module` and `make integration`, to run some tests only: `make module TEST=b28`.
TEST ?=
SOAK_SECONDS ?= 600
# Where the setup puts actionlint, and Node.js if the system lacks a recent version.
export PATH := $(CURDIR)/target/node/bin:$(CURDIR)/target/tools/bin:$(PATH)
# The module that tests load. `make test` takes the debug build, and `make test-all` adds the release build.
MODULE ?= $(DEBUG_MODULE)
# The start of a command that runs tests: it brings the servers, and names them and the module.
ON_SERVERS = servers=$$(scripts/servers.sh $(SERVER)); \
	export REDISLOCK_SERVERS=$$servers REDISLOCK_MODULE=$(MODULE) RUST_TEST_THREADS=$(THREADS);
CARGO_TEST = $(CARGO) test $(WORKSPACE) --no-fail-fast
# All test programs but the module's. Choosing them by package would make cargo build the libraries once more.
OTHER_TESTS := faults $(sort $(basename $(notdir $(wildcard clients/*/tests/*.rs crates/*/tests/*.rs))))
# How long `make fuzz` runs in all. What it keeps lies in target/fuzz.
SECONDS := 600
FUZZERS := decode_lock decode_record arguments requests
# Multiplies the number of passes that `make bench-peers` makes over its tables.
ROUNDS := 1
# For `make faults`: the first seed (a new one), how long to go on with others, and one of the worlds (all).
SEED ?=
MINUTES ?= 10
WORLD ?=
# For `make dist` and `make dist-test`: some of amd64-glibc, amd64-musl, arm64-glibc and arm64-musl (all).
PLATFORMS ?=
# For `make version-check` and `make publish`: the tag of the release, and where its images go (nowhere).
TAG ?=
REGISTRY ?=

.PHONY: help
help: ## show this list
	@grep -hE '^[a-z -]+:.*## ' $(MAKEFILE_LIST) | awk -F ':.*## ' '{ printf "  make %-16s %s\n", $$1, $$2 }'

.PHONY: run
run: ## start a server with the module on port PORT (6379); its data is in target/run
	@scripts/setup.sh build $(if $(SERVER),,server)
	@$(MAKE) build
	@scripts/run.sh "$(PORT)" "$(RELEASE_MODULE)" "$(SERVER)"

.PHONY: test
# The runs with faults are for `make test-all`.
test: TEST = --skip worlds:: --skip planted::
test: setup servers lint debug ## for each change: lints, unit tests, the module and its clients on one server
	@# Tests on servers wait more than they compute, so they run side by side.
	$(MAKE) --jobs 2 --output-sync --old-file debug rust-clients module unit TEST="$(TEST)"
	$(MAKE) --jobs 3 --output-sync clients python node LANGUAGES="--rules rust python node"

.PHONY: test-all
test-all: ## that, and all servers, upgrades, faults, fuzzing, all languages, recipes, monitoring, packages and platforms
	@scripts/setup.sh build test all
	@scripts/test-all.sh "$(RELEASE_MODULE)"

.PHONY: setup
setup: ## install what `make test` needs (asks for root only where something is missing)
	@scripts/setup.sh build test

.PHONY: servers
servers: ## bring the server of `make test` to target/servers (all of them: SERVER="all module")
	@scripts/servers.sh $(SERVER)

.PHONY: build
build: ## build the module: target/release/libredislock.so (on macOS .dylib)
	$(CARGO) build --release --package redislock

.PHONY: release
release: build ## build the module and the program `redislock`, for `make install` and `make package`
	$(CARGO) build --release --package redislock-cli

.PHONY: install
install: ## install what `make release` has built below PREFIX (/usr/local)
	@PREFIX=$(PREFIX) DESTDIR=$(DESTDIR) packaging/install.sh install

.PHONY: uninstall
uninstall: ## remove it from there
	@PREFIX=$(PREFIX) DESTDIR=$(DESTDIR) packaging/install.sh uninstall

.PHONY: package
package: release ## make a Debian package, and print its name
	@packaging/deb.sh

.PHONY: dist
dist: ## make the files of a release in target/dist: archives for Linux, Debian packages, the clients (PLATFORMS)
	@scripts/setup.sh build dist
	scripts/dist.sh $(PLATFORMS)

.PHONY: dist-test
dist-test: ## try what `make dist` has made: each archive in a server of its platform, the package, the images (PLATFORMS)
	@scripts/setup.sh build test dist dist_test
	$(CARGO) build $(WORKSPACE) --lib
	$(ON_SERVERS) tests/dist/run.sh $(WORKSPACE) -- $(PLATFORMS)

.PHONY: platforms
platforms: ## compile for macOS, and try an unoptimized module for ARM in a server under qemu
	$(ON_SERVERS) tests/dist/quick.sh

.PHONY: images
images: ## build the images of a release from target/dist, for amd64 and arm64
	@scripts/setup.sh images
	packaging/images.sh build

.PHONY: publish
publish: version-check ## attach target/dist to a draft release TAG on GitHub, and push the images to REGISTRY
	gh release create "$(TAG)" --draft --verify-tag --title "$(TAG)" --notes "See CHANGELOG.md." $(TARGET)/dist/*
	$(if $(REGISTRY),packaging/images.sh push "$(REGISTRY)")

.PHONY: version
version: ## write VERSION into every file that names the version
	scripts/version.py "$(VERSION)"

.PHONY: version-check
version-check: ## check that all packages, the changelog and TAG name the same version
	scripts/version.py --check $(TAG)

.PHONY: lint-scripts
lint-scripts: ## check all shell scripts
	find . -name target -prune -o -name node_modules -prune -o -name '*.sh' -exec shellcheck --external-sources .ci/run {} +

.PHONY: lint-workflows
lint-workflows: ## check the GitHub workflows
	actionlint .github/workflows/*.yml

.PHONY: lint
lint: lint-scripts version-check ## check format, lints, pictures and versions
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets --all-features -- -D warnings
	scripts/layers.py
	scripts/pictures.py --check
	scripts/benchmarks.py --check

.PHONY: doc
doc: ## build and check the documentation of the Rust code
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --no-deps --all-features

.PHONY: unit
unit: ## run the tests that need no server: unit, property, exhaustive, simulation
	$(CARGO) test $(WORKSPACE) --lib --bins

.PHONY: fuzz
fuzz: ## look for inputs that break a rule, for SECONDS (600) in all
	$(CARGO) fmt --manifest-path fuzz/Cargo.toml --check
	cd fuzz && $(CARGO) build --release --locked --target-dir $(TARGET)/fuzz --target "$$(rustc --print host-tuple)"
	for name in $(FUZZERS); do \
		mkdir -p $(TARGET)/fuzz/inputs/$$name $(TARGET)/fuzz/found; \
		$(TARGET)/fuzz/*/release/$$name -max_total_time=$$(($(SECONDS) / $(words $(FUZZERS)))) -len_control=0 \
			-max_len=500 -timeout=10 -verbosity=0 -print_final_stats=1 -dict=fuzz/words.txt \
			-artifact_prefix=$(TARGET)/fuzz/found/$$name- $(TARGET)/fuzz/inputs/$$name 2>&1 | \
			grep -vE 'Uses:|dictionary|^Dictionary'; \
	done

.PHONY: debug
debug: ## build the module, the program and all tests without optimization: target/debug
	$(CARGO) build $(WORKSPACE) --lib --bins --tests

.PHONY: variants
variants: ## build earlier releases and copies with planted faults, for tests: target/variants
	scripts/variants.sh $(WORKSPACE)

.PHONY: module
module: debug ## run the module's tests (SERVER, TEST)
	$(ON_SERVERS) $(CARGO_TEST) --test module -- $(TEST)

.PHONY: integration
integration: module rust-clients ## tell whether a server passes: the tests of the module, the Rust client and the program (SERVER, TEST)

.PHONY: rust-clients
rust-clients: debug ## run all other Rust tests on servers: the client, the command-line tool, faults (SERVER, TEST)
	$(ON_SERVERS) $(CARGO_TEST) $(addprefix --test ,$(OTHER_TESTS)) -- $(TEST)
	$(ON_SERVERS) $(CARGO_TEST) --doc -- $(TEST)

.PHONY: planted
planted: debug ## run each world of `make faults` once, and let its judge find the faults of `make variants`
	$(ON_SERVERS) $(CARGO_TEST) --test faults -- --include-ignored worlds:: planted::

.PHONY: worlds
worlds: debug ## run some worlds of `make faults` once, with their fixed seeds (SERVER, TEST="failover cluster")
	$(ON_SERVERS) $(CARGO_TEST) --test faults -- --exact $(addprefix worlds::,$(TEST))

.PHONY: python node java go
python node java go: debug ## build, lint and test the package for this language
	$(ON_SERVERS) clients/$(patsubst go,go/redislock,$@)/test.sh

.PHONY: rust-install
rust-install: debug ## install the Rust client outside the checkout, from its package and from git, and take a lock
	$(ON_SERVERS) clients/rust/tests/install.py

.PHONY: python-versions
python-versions: debug ## test the package for Python with its oldest libraries, and install it from a wheel and from git
	$(ON_SERVERS) clients/python/test-versions.sh

.PHONY: recipes monitoring containers
recipes monitoring containers: debug ## test this part of the manual with real programs
	$(ON_SERVERS) tests/$@/run.sh

.PHONY: operations
operations: debug ## run the procedures of docs/failover.md under load, with the stop hook (SERVER, TEST; needs `make variants`)
	tests/operations/lint.sh
	$(ON_SERVERS) tests/operations/run.sh $(TEST)

.PHONY: clients
clients: debug ## hold the clients to the rules of docs/clients.md (LANGUAGES="python node" for some)
	$(ON_SERVERS) tests/clients/run.sh $(LANGUAGES)

.PHONY: clients-planted
clients-planted: debug ## let that suite find a planted fault in each of the rules 1 to 8
	$(ON_SERVERS) tests/clients/test.sh

.PHONY: package-test
package-test: release ## install, upgrade and remove the Debian package on a copy of this machine (as root)
	tests/package/run.sh

.PHONY: valgrind
valgrind: SERVER = redis-7.0
valgrind: debug ## run the memory tests, on Debian's Redis: valgrind can follow its allocator
	$(ON_SERVERS) $(CARGO_TEST) --test module -- --ignored valgrind

demo demo-failover bench bench-peers soak faults: MODULE = $(RELEASE_MODULE)

.PHONY: demo
demo: build ## a flash sale on real servers: without a lock, with it, with fences
	$(ON_SERVERS) $(CARGO) run --profile bench --package redislock-client --example flash_sale

.PHONY: demo-failover
demo-failover: build ## cut off a primary under Sentinel, and count two holders without and with the setting replicas
	$(ON_SERVERS) python3 -B benches/failover/overlaps.py

.PHONY: bench-failover
bench-failover: ## overlaps and pauses in five failovers, and what the setting replicas costs a grant
	$(MAKE) bench-peers TABLES="failovers price"

.PHONY: bench
bench: build ## measure the commands, the hand-off, crowds, and the client
	@scripts/servers.sh redis-7.0
	$(ON_SERVERS) $(CARGO) bench --profile release --package redislock --bench commands --bench sharing --bench growth
	@# On one processor: else it measures on which of them the scheduler wakes whom.
	$(ON_SERVERS) taskset --cpu-list 0 $(CARGO) bench --profile release --package redislock --bench handoff
	@# node-redlock, for comparison, comes with the tests of the package for Node.js.
	[ -d target/clients-node/installed/node_modules ] || $(MAKE) node
	$(ON_SERVERS) $(CARGO) bench --package redislock-client --bench bars

.PHONY: bench-peers
bench-peers: setup build ## measure this and other locks in one run, and write docs/benchmarks.md (ROUNDS, TABLES)
	@scripts/setup.sh all
	$(ON_SERVERS) ROUNDS=$(ROUNDS) benches/peers/run.sh $(TABLES)

.PHONY: soak
soak: build ## run the long tests, SOAK_SECONDS (600) each
	$(ON_SERVERS) SOAK_SECONDS=$(SOAK_SECONDS) $(CARGO_TEST) --test '*' -- --ignored soak
	$(CARGO) test --profile bench --package redislock-client --lib -- --ignored soak
	$(ON_SERVERS) REDISLOCK_CONTEND_SECONDS=$(SOAK_SECONDS) \
		$(CARGO) test --profile bench --package redislock-client --test contenders

.PHONY: faults
faults: SERVER = default production
faults: build ## kill, cut, step and fill real servers under 50 users, and judge what they were told (SEED, MINUTES, WORLD)
	$(ON_SERVERS) SEED=$(SEED) MINUTES=$(MINUTES) WORLD=$(WORLD) \
		$(CARGO_TEST) --test faults -- --ignored --nocapture --exact new_seeds

.PHONY: clean
clean: ## remove what was built, and the servers
	$(CARGO) clean
