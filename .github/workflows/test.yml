name: test

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 4 * * 1"

permissions:
  contents: read

jobs:
  test:
    name: ${{ matrix.parts }}
    strategy:
      fail-fast: false
      matrix:
        parts: [rust operations builds, languages clients]
        include: >-
          ${{ fromJSON(github.event_name == 'schedule' && '[{"parts": "servers variants"}, {"parts": "libraries platforms"}]' || '[]') }}
    runs-on: ubuntu-24.04
    # On two cores, the weekly `servers variants` takes 110 minutes, and the setup and the builds come before that.
    timeout-minutes: ${{ github.event_name == 'schedule' && 240 || 120 }}
    # The tests take some of their servers from Debian, and mount file systems.
    container:
      image: rust:1.100-bookworm # the `rust-version` of Cargo.toml: a newer clippy has new lints, which would fail an unchanged commit
      options: --privileged --init
    env:
      THOROUGH: ${{ github.event_name == 'schedule' && 'yes' || '' }}
      # The weekly run takes the newest client libraries, so that we hear of a break before users do.
      REDISLOCK_LATEST: ${{ github.event_name == 'schedule' && 'yes' || '' }}
      # The checkout belongs to another user than the container's.
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the tests of upgrades build earlier releases
          persist-credentials: false
      - uses: actions/setup-go@v6
        with: {go-version: stable, cache: false}
      - uses: actions/setup-python@v6
        with: {python-version: "3.15"}
      - uses: actions/setup-java@v5
        with: {distribution: temurin, java-version: 25}
      - uses: stCarolas/setup-maven@v5
        with: {maven-version: 3.10.3}
      - uses: mamba-org/setup-micromamba@v3
        with: {init-shell: none}
      - run: cargo update redis
        if: github.event_name == 'schedule'
      - run: make test-all PARTS="${{ matrix.parts }}"

  macos:
    name: one lock on macOS
    runs-on: macos-15
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - run: rustup update stable
      - run: scripts/setup.sh build server
      - run: make build
      - name: Take and release a lock
        timeout-minutes: 2
        run: |
          redis-server --bind 127.0.0.1 --save "" --loadmodule "$PWD/target/release/libredislock.dylib" &
          trap 'kill $!' EXIT
          until redis-cli PING; do sleep 1; done

          test "$(redis-cli LOCK.ACQUIRE order:42 anna 60000)" -gt 0
          test -z "$(redis-cli LOCK.ACQUIRE order:42 ben 60000)"
          test "$(redis-cli LOCK.RELEASE order:42 anna)" = 0
