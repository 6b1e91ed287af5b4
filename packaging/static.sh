#!/usr/bin/env bash
# Builds a binary that needs no library, and prints its path: packaging/static.sh
# It needs glibc 2.34 or newer, whose static build resolves host names without further libraries.
set -euo pipefail
cd "$(dirname "$0")/.."

target=${CARGO_TARGET_DIR:-target}
# Only the last step differs from a release build.
cargo rustc --release --locked --bin quorate -- -C target-feature=+crt-static >&2
if readelf --dynamic "$target/release/quorate" | grep NEEDED >&2; then
  echo 'the binary is not static' >&2
  exit 1
fi
binary=$target/quorate-linux-$(uname -m)
strip -o "$binary" "$target/release/quorate"
"$binary" demo >&2
echo "$binary"
