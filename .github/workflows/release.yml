# Publishes the commit of a tag such as v0.2.0. docs/internals/releases.md has the steps before it.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    env:
      # The repository's variable, as HOST/PATH.
      REGISTRY: ${{ vars.REGISTRY }}
    steps:
      - uses: actions/checkout@v4
      - name: Check the tag and the variable
        run: |
          : "${REGISTRY:?set the variable REGISTRY of the repository}"
          grep --line-regexp --fixed-strings "version: ${GITHUB_REF_NAME#v}" charts/holdfast/Chart.yaml ||
            { echo "the tag is not the version of the chart" >&2 && exit 1; }
      - run: rustup toolchain install 1.100 --profile minimal --target aarch64-unknown-linux-gnu
      - run: rustup override set 1.100
      - run: |
          sudo apt-get update
          sudo apt-get install --yes mmdebstrap debian-archive-keyring gcc-aarch64-linux-gnu qemu-user-static binfmt-support
      # As root, because the files are installed in empty root directories.
      - name: Build and check the files
        run: |
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask dist --arch amd64 --arch arm64 --check \
            --download-url "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
      - name: Push the images and the chart
        env:
          REGISTRY_USER: ${{ vars.REGISTRY_USER }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN }}
        run: |
          docker login "${REGISTRY%%/*}" --username "$REGISTRY_USER" --password-stdin <<<"$REGISTRY_TOKEN"
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" cargo xtask publish "$REGISTRY"
      - name: Upload the files
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file CHANGELOG.md target/dist/*
