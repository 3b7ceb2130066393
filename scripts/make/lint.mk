# The formatters, linters and type checkers.

.PHONY: lint-all
lint-all: lint doc lint-languages lint-workflows lint-links ## check the format, lints and types of every language, and all links

# Check the Rust code, the shell scripts, the pictures and the versions.
.PHONY: lint
lint:
	@scripts/setup.sh build lint
	$(MAKE) lint-scripts version-check
	$(CARGO) fmt --all --check
	$(CARGO) clippy --workspace --all-targets --all-features -- -D warnings
	scripts/layers.py
	scripts/pictures.py --check
	scripts/benchmarks.py --check

# Check the client libraries, and the scripts, tests and benchmarks in their languages.
.PHONY: lint-languages
lint-languages:
	@scripts/setup.sh languages
	scripts/lint-python.sh
	for package in python node java go/redislock php; do clients/$$package/lint.sh; done
	tests/containers/lint.sh
	benches/lint.sh

# Check all shell scripts.
.PHONY: lint-scripts
lint-scripts:
	find . -name target -prune -o -name node_modules -prune -o -name '*.sh' -exec shellcheck --external-sources .ci/run {} +

# Check the GitHub workflows.
.PHONY: lint-workflows
lint-workflows:
	@scripts/setup.sh workflows
	actionlint .github/workflows/*.yml

# Check that each link of a Markdown file leads to a file and a heading. Links to the web are not followed.
.PHONY: lint-links
lint-links:
	@scripts/setup.sh links
	git ls-files -z '*.md' | xargs -0 lychee --offline --include-fragments --no-progress

# Build and check the documentation of the Rust code.
.PHONY: doc
doc:
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --no-deps --all-features
