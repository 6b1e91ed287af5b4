name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # The tests compare with Debian's redis-server, and make network namespaces of their own.
    container:
      # The version that .ci/conventions pins for the lints.
      image: rust:1.100.1-bookworm
      options: --init --privileged
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup component add clippy rustfmt
      # The tests install today's Redis and Valkey with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run

  minimum-rust:
    runs-on: ubuntu-latest
    container: rust:bookworm
    steps:
      - uses: actions/checkout@v4
      - run: .ci/conventions minimum

  advisories:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories
          arguments: --workspace

  package:
    if: github.ref_type == 'tag'
    needs: [check, minimum-rust]
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$PWD"
      - run: apt-get update && apt-get install -y python3 redis-tools && rustup component add llvm-tools
      - run: mkdir dist && packaging/guided.sh
      - run: packaging/debian.sh target/guided/*/release/quorate dist
      - run: cp "$(packaging/static.sh)" dist
      - uses: actions/upload-artifact@v4
        with:
          name: package-${{ runner.arch }}
          path: dist

  image:
    needs: package
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          name: package-${{ runner.arch }}
          path: dist
      - run: docker build --tag "quorate:${GITHUB_REF_NAME#v}" --file packaging/Containerfile dist
      - run: docker run --rm "quorate:${GITHUB_REF_NAME#v}" demo
      - run: docker save "quorate:${GITHUB_REF_NAME#v}" | gzip >"quorate-image-$(uname -m).tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ runner.arch }}
          path: quorate-image-*.tar.gz

  release:
    needs: image
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with:
          path: dist
          merge-multiple: true
      - run: helm package packaging/chart --destination dist
      - run: sha256sum -- * >../SHA256SUMS
        working-directory: dist
      - run: gh release create "$GITHUB_REF_NAME" dist/* SHA256SUMS --draft --notes "See CHANGELOG.md."
        env:
          GH_TOKEN: ${{ github.token }}
