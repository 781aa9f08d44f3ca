# Runs .ci/run, which decides what is checked. Developers can run it too.
name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  verify:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: ["", --long]
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.95 --profile minimal --component clippy,rustfmt
      - run: rustup override set 1.95
      # Kubernetes' own tests of CSI drivers; kind, kubectl and helm are there.
      - run: |
          source e2e/offline/versions.env
          go install "github.com/kubernetes-csi/csi-test/v5/cmd/csi-sanity@v$CSI_SANITY"
          echo "$(go env GOPATH)/bin" >>"$GITHUB_PATH"
      # As root, because no group of tests is skipped here.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run ${{ matrix.part }}

  # Too long for `verify` on two cores, so they get a host of their own.
  long-lanes:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.95 --profile minimal
      - run: rustup override set 1.95
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask e2e --tested --lane faults --lane backup
