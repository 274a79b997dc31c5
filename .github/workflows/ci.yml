# Every change gets the tests and linters of .ci/run. Each night and each tag get the release check instead.
# A tag also gets the files of packaging/release, as a draft.
name: ci

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    env:
      RELEASE_CHECK: ${{ (github.event_name == 'schedule' || github.ref_type == 'tag') && '1' || '0' }}
    # The tests make network namespaces, mount file systems and boot systemd. They compare with Debian's etcd 3.4.
    container:
      image: rust:1-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v4
        with:
          # The rolling upgrade builds the last release.
          fetch-depth: 0
      - uses: actions/setup-go@v5
        with:
          go-version-file: tests/go/go.mod
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/quorate
            /usr/local/cargo/registry
          key: builds-${{ env.RELEASE_CHECK }}-${{ hashFiles('**/Cargo.lock', 'Cargo.toml', '**/go.sum', 'xtask/src/releases.rs') }}
          restore-keys: builds-${{ env.RELEASE_CHECK }}-
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt llvm-tools
      - run: .ci/run

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories

  release:
    if: github.ref_type == 'tag'
    needs: [test, advisories]
    # Its glibc is as old as the packages allow.
    runs-on: ubuntu-22.04
    timeout-minutes: 150
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - run: |
          sudo apt-get update
          sudo apt-get install --yes debhelper fakeroot buildah gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
          rustup component add llvm-tools
      - run: packaging/release
      - run: gh release create --draft "$GITHUB_REF_NAME" target/packages/*
        env:
          GH_TOKEN: ${{ github.token }}
