# Builds the packages and the image, and attaches them to the run. It publishes nothing.
name: Packages

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag names this version
        if: github.ref_type == 'tag'
        run: |
          version=$(packaging/version --check)
          test "$GITHUB_REF_NAME" = "v$version"
      - name: Install the tools
        run: |
          rustup toolchain install
          rustup component add llvm-tools
          sudo apt-get update
          sudo apt-get install --yes redis-tools
      - name: Build the static binaries, the Debian package and the image
        run: |
          packaging/build
          docker save cairn | gzip >"target/packages/cairn-$(packaging/version)-image.tar.gz"
      - name: Build the Python wheels
        run: |
          pipx run build --wheel --outdir target/packages client/python
          CAIRN_BIN=$PWD/target/packages/cairn-$(packaging/version)-$(uname -m) \
            pipx run build --wheel --outdir target/packages client/python/server
      - name: Check the Rust client's crates
        run: packaging/check
      - uses: actions/upload-artifact@v4
        with:
          name: packages
          path: |
            target/packages/cairn*
            target/packages/copyright
          if-no-files-found: error
