# Every change gets the tests and linters of .ci/run. release.yml has the nightly release check.
name: ci

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
    inputs:
      release-check:
        description: Run the release check on the artifact `packages`.
        type: boolean

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.release-check && 300 || 90 }}
    env:
      RELEASE_CHECK: ${{ inputs.release-check && '1' || '0' }}
      QUORATE_PACKAGES: ${{ inputs.release-check && '/tmp/packages' || '' }}
      # Other jobs share the runner's processors and disks, so a bound on time would fail at random. It cannot run the kubelet suite.
      SHARED_MACHINE: "1"
    # The tests make network namespaces, mount file systems and boot systemd. They compare with Debian's etcd 3.4.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          # The rolling upgrade builds the last release.
          fetch-depth: 0
      - uses: actions/setup-go@v7
        with:
          go-version-file: tests/go/go.mod
      - uses: mamba-org/setup-micromamba@v3
      - name: Install the languages of the client tests, which are too old in Debian
        run: |
          micromamba create -y -q -p /opt/languages -c conda-forge python=3.15 nodejs=26 openjdk=25
          curl -fsS https://repo.maven.apache.org/maven2/org/apache/maven/apache-maven/3.10.3/apache-maven-3.10.3-bin.tar.gz | tar -xz -C /opt
          ln -s /opt/languages/bin/python3 /opt/languages/bin/node /opt/languages/bin/npm /opt/languages/bin/java \
            /opt/languages/bin/javac /opt/apache-maven-3.10.3/bin/mvn /usr/local/bin
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cache/quorate
            /usr/local/cargo/registry
          key: builds-${{ env.RELEASE_CHECK }}-${{ hashFiles('**/Cargo.lock', 'Cargo.toml', '**/go.sum', 'xtask/src/releases.rs') }}
          restore-keys: builds-${{ env.RELEASE_CHECK }}-
      - if: inputs.release-check
        uses: actions/download-artifact@v8
        with:
          name: packages
          path: /tmp/packages
      - run: git config --global --add safe.directory "$PWD" && rustup component add clippy rustfmt
      - run: .ci/run
      - if: failure() || cancelled()
        uses: actions/upload-artifact@v7
        with:
          name: test-logs-${{ github.run_attempt }}
          path: target/test-logs

  advisories:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
