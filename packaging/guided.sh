#!/usr/bin/env bash
# Builds quorate with profile-guided optimization, and prints the path of the binary: packaging/guided.sh
# Needs python3, redis-benchmark, and an llvm-profdata of rustc's LLVM version: from `rustup component add llvm-tools`, or in PATH.
set -euo pipefail
cd "$(dirname "$0")/.."

host=$(rustc -vV | sed -n 's/^host: //p')
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
PATH=$(rustc --print sysroot)/lib/rustlib/$host/bin:$PATH
[[ $(llvm-profdata --version 2>&1) == *"version $llvm."* ]] || {
  echo "llvm-profdata $llvm is missing: rustup component add llvm-tools" >&2
  exit 1
}
hash python3 redis-benchmark

profiles=$(mktemp -d)
trap 'rm -rf "$profiles"' EXIT
target=${CARGO_TARGET_DIR:-target}/guided
binary=$target/$host/release/quorate

# With --target, the flag does not reach build scripts.
build() {
  RUSTFLAGS="${RUSTFLAGS:-} $1" cargo build --locked --release --target "$host" --target-dir "$target"
}

build -Cprofile-generate
LLVM_PROFILE_FILE=$profiles/%m.profraw python3 -B benches/training.py "$binary" >&2
llvm-profdata merge --output "$profiles/all.profdata" "$profiles"/*.profraw
build "-Cprofile-use=$profiles/all.profdata"
echo "$binary"
