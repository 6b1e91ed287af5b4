#!/usr/bin/env bash
# Makes the data directories of a release: three nodes on each engine, a sharded store, and one that the
# placement has spread over three groups (from feature level 4). From level 5, that one has a family, an archive and a
# backup, and a further one keeps its values on disk. Each has keys in
# checkpoints and in the log behind them. `tests/processes/released.rs` opens them. The lines of `first` end up in checkpoints. Those of
# `writes` come last, so that a newer version has to apply them again, and `answers` is what the release says to the lines of `reads`.
#
#   tests/released/stores.sh BINARY tests/released/COMMIT       needs redis-cli
set -euo pipefail
binary=$(realpath "$1") out=$2
here=$(dirname "$0")
mkdir -p "$out"
cp "$here/reads" "$out"

# Waits until the archive has the present moment.
await_archive() {
  local now newest=0
  now=$(date +%s%3N)
  while ((${newest:-0} < now)); do
    sleep 0.2
    newest=$("$binary" archive status --json --node "127.0.0.1:$1" | grep -oP '"newest_ms": ?\K\d+' | sort -n | head -1) || true
  done
}

store() {
  local name=$1 dir port pid pids i
  shift
  dir=$(mktemp -d)
  "$binary" local --json --dir "$dir" --port 0 --log-bytes-max 32768 "$@" >"$dir.out" &
  pid=$!
  until grep -qs '"event":"ready"' "$dir.out"; do
    kill -0 $pid || exit 1
    sleep 0.1
  done
  port=$(grep -o '"resp":"[^"]*"' "$dir.out" | head -1 | grep -o '[0-9]*"$' | tr -d '"')
  pids=("$pid")
  if [[ $name == cold ]]; then
    # `quorate local` has no flag for that setting.
    kill "$pid"
    wait "$pid"
    for i in 1 2 3; do
      sed -i '1i values_on_disk = true\nmemory_bytes = 1' "$dir/n$i/node.toml"
      "$binary" node --config "$dir/n$i/node.toml" &>/dev/null &
      pids[i - 1]=$!
    done
    until [[ $(redis-cli -p "$port" DBSIZE 2>&1) == 0 ]]; do sleep 0.1; done
  fi
  redis-cli -p "$port" <"$here/first" >"$dir.out"
  if grep -n '^(error)\|^ERR\|^INDETERMINATE' "$dir.out"; then exit 1; fi
  for ((i = 0; i < 400; i++)); do echo "SET key:$i \"value $i of $name\""; done | redis-cli -p "$port" >/dev/null
  if [[ $name == grown ]]; then
    "$binary" shards divide --node "127.0.0.1:$port" >/dev/null
    "$binary" shards set groups 3 --node "127.0.0.1:$port" >/dev/null
    "$binary" shards status --wait --node "127.0.0.1:$port" >/dev/null
    "$binary" shards family add 'key:1*' counter --node "127.0.0.1:$port" >/dev/null
    mkdir "$dir/archive"
    "$binary" archive start "$dir/archive" --node "127.0.0.1:$port" >/dev/null
    await_archive "$port"
    "$binary" shards status --wait --node "127.0.0.1:$port" >/dev/null
  fi
  for ((i = 0; i < 400; i += 7)); do echo "APPEND key:$i \" and more\""; done | redis-cli -p "$port" >/dev/null
  for ((i = 0; i < 400; i += 10)); do echo "DEL key:$i"; done | redis-cli -p "$port" >/dev/null
  for ((i = 0; i < 42; i++)); do echo "INCR counter"; done | redis-cli -p "$port" >/dev/null
  redis-cli -p "$port" <"$here/writes" >"$dir.out"
  # The writes to `former-*` get WRONGTYPE from feature level 2.
  if grep -n '^(error)\|^ERR\|^INDETERMINATE' "$dir.out"; then exit 1; fi
  exec 3<>"/dev/tcp/127.0.0.1/$port"
  cat "$here/reads" >&3
  cat <&3 >"$dir.answers"
  if [[ $name == grown ]]; then
    await_archive "$port"
    "$binary" archive stop --node "127.0.0.1:$port" >/dev/null
    rm -rf "${out:?}/archive" "$out/backup"
    "$binary" backup --node "127.0.0.1:$port" --out "$out/backup" >/dev/null
  fi
  kill "${pids[@]}"
  wait "${pids[@]}" || true
  [[ $name != grown ]] || mv "$dir/archive" "$out"
  rm -rf "${out:?}/$name"
  mkdir "$out/$name"
  for i in 1 2 3; do
    mkdir "$out/$name/n$i"
    cp -r "$dir/n$i/data" "$out/$name/n$i/data"
    # Where it was made is nobody's business.
    sed "s|^dir = .*|dir = \"data\"|" "$dir/n$i/node.toml" >"$out/$name/n$i/node.toml"
  done
  mv "$dir.answers" "$out/$name/answers"
  rm -rf "$dir" "$dir.out"
}

store paxos --engine paxos
store raft --engine raft
store divided --groups 2 --shards 8
store grown --engine paxos
store cold --engine raft
