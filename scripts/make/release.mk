# The steps of a release, in the order of CONTRIBUTING.md.

# For `make dist` and `make dist-test`: some of amd64-glibc, amd64-musl, arm64-glibc and arm64-musl (all).
PLATFORMS ?=
# For `make version-check` and `make publish`: the tag of the release, and where its images go (nowhere).
TAG ?=
REGISTRY ?=

# Write VERSION into every file that names the version.
.PHONY: version
version:
	scripts/version.py "$(VERSION)"

# Check that all packages, the changelog and TAG name the same version.
.PHONY: version-check
version-check:
	scripts/version.py --check $(TAG)

# List what the Rust crates have lost of the last release's API. That fails unless the version announces a break.
.PHONY: api-check
api-check:
	@scripts/setup.sh build
	scripts/check-api.sh

# Make a Debian package, and print its name.
.PHONY: package
package: release
	@scripts/setup.sh $@
	@packaging/deb.sh

.PHONY: dist
dist: ## make the archives and packages of a release in target/dist
	@scripts/setup.sh build dist
	scripts/dist.sh $(PLATFORMS)

# Try what `make dist` has made: each archive in a server of its platform, the package, the images (PLATFORMS).
.PHONY: dist-test
dist-test:
	@scripts/setup.sh build test dist dist_test
	$(CARGO) build $(WORKSPACE) --lib
	$(ON_SERVERS) tests/dist/run.sh $(WORKSPACE) -- $(PLATFORMS)

# Build the images of a release from target/dist, for amd64 and arm64.
.PHONY: images
images:
	@scripts/setup.sh images
	packaging/images.sh build

# Attach target/dist to a draft release TAG on GitHub, and push the images to REGISTRY.
.PHONY: publish
publish: version-check
	gh release create "$(TAG)" --draft --verify-tag --title "$(TAG)" --notes "See CHANGELOG.md." "$(TARGET)"/dist/*
	$(if $(REGISTRY),packaging/images.sh push "$(REGISTRY)")
