name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  files:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The tests take their servers from Debian, and mount file systems.
    container:
      image: rust:1.100-bookworm # the cargo-semver-checks of scripts/check-api.sh may not read the output of a newer rustdoc
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the Rust API is compared with that of the last release
          persist-credentials: false
      - uses: actions/setup-python@v6
        with: {python-version: "3.15"}
      - uses: actions/setup-java@v5
        with: {distribution: temurin, java-version: 25}
      - uses: stCarolas/setup-maven@v5
        with: {maven-version: 3.10.3}
      - uses: mamba-org/setup-micromamba@v3
        with: {init-shell: none}
      - run: make version-check api-check dist dist-test TAG="$GITHUB_REF_NAME"
        env:
          # The maintainer of the Debian packages, from variables of the repository.
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
          # The files get the time of the last commit, and the checkout belongs to another user than the container's.
          GIT_CONFIG_COUNT: 1
          GIT_CONFIG_KEY_0: safe.directory
          GIT_CONFIG_VALUE_0: "*"
      - uses: actions/upload-artifact@v7
        with: {name: dist, path: target/dist}

  publish:
    needs: files
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/download-artifact@v8
        with: {name: dist, path: target/dist}
      - run: make images
      - run: make publish TAG="$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}
          # A variable of the repository. Without it, the images are built but not pushed.
          REGISTRY: ${{ vars.REGISTRY }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER || github.actor }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD || github.token }}
