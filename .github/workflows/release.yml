# Each night and for each tag, the release is built once, and the release check tests those files. A tag then publishes them as a draft.
name: release

on:
  push:
    tags: ["v*"]
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # buildah needs the privileges to mount the layers of an image.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v7
      - name: Check that the tag names the program's version
        if: github.ref_type == 'tag'
        run: grep --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@v3
      - run: git config --global --add safe.directory "$PWD" && packaging/install-tools
      - run: packaging/release
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: target/packages
          if-no-files-found: error
          retention-days: 14

  check:
    needs: build
    uses: ./.github/workflows/ci.yml
    with:
      release-check: true

  publish:
    if: github.ref_type == 'tag'
    needs: check
    runs-on: ubuntu-24.04
    permissions:
      attestations: write
      contents: write
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: packages
      - run: sha256sum --check --strict SHA256SUMS
      - uses: actions/attest-build-provenance@v4
        with:
          subject-path: "*"
      - run: gh release create --draft --verify-tag --repo "$GITHUB_REPOSITORY" "$GITHUB_REF_NAME" ./*
        env:
          GH_TOKEN: ${{ github.token }}
