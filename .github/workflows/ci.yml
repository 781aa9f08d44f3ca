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
        # A new host has little time left for suites, so they get hosts of their own.
        part:
          - ""
          - --long
          - --suite smoke,kills,shares,keyspaces,buckets,tables,mirrors,console
          - --suite kernels
          - --suite faults,backup
          - --suite upgrade,failover,recovery,snapshots,monitoring,strangers
          - --suite disks,node,startup,churn,postgres,scale
          - --suite undo,salvage,migrate,growth
          - --suite conformance
    steps:
      # The selection of suites and the lane `upgrade` need the history.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: rustup toolchain install 1.100 --profile minimal --component clippy,rustfmt
      - run: rustup override set 1.100
      - uses: actions/setup-go@v6
        with:
          go-version-file: e2e/offline/kubernetes/go.mod
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      # Kubernetes' own tests of CSI drivers; kind, kubectl and helm are there.
      - run: |
          source e2e/offline/versions.env
          go install "github.com/kubernetes-csi/csi-test/v5/cmd/csi-sanity@v$CSI_SANITY"
          echo "$(go env GOPATH)/bin" >>"$GITHUB_PATH"
      # As root, because no group of tests is skipped here.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run ${{ matrix.part }}
