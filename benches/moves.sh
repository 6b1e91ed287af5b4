#!/usr/bin/env bash
# How long a moving shard is unserved. A store has two groups and one shard, which goes back and forth. One client writes to
# its keys all the time. Its longest put during a move stands beside that of an equally long time without one.
#
# Environment: ENGINES, KEYS (a list), RUNS, SECONDS_EACH (longer than a move), DIR (where the data goes), KEEP=1, SKIP_BUILD=1.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

runs=${RUNS:-3}
seconds=${SECONDS_EACH:-6}

build
make_work

puts() { load "$engine" --workload put --keys "$keys" --value-size 100 --warmup 0 "$@"; }
longest_ms() { puts --clients 1 --seconds "$seconds" | field max_us | awk '{ print $1 / 1000 }'; }
cell() { spread <"$work/$1" | awk '{ printf "%.0f (%.0f to %.0f)", $1, $2, $3 }'; }

echo "| engine | keys | the move, ms | longest put during it, ms | without a move |"
echo "|---|--:|--:|--:|--:|"
for engine in ${ENGINES:-paxos raft}; do
  for keys in ${KEYS:-300000}; do
    start_quorate "$engine" --groups 2 --shards 1
    puts --fill --pipeline 64 --seconds 1 >/dev/null
    rm -f "$work"/{move,during,without}
    for run in $(seq "$runs"); do
      longest_ms >>"$work/during" &
      # The client has begun by then.
      sleep 0.5
      began=$(date +%s%3N)
      $quorate shards move s0 "g$((1 + run % 2))" --node "${quorate_nodes[$engine]%%,*}" --dir "$work/$engine" >/dev/null 2>&1 ||
        die "the shard did not move"
      echo $(($(date +%s%3N) - began)) >>"$work/move"
      kill -0 $! 2>/dev/null || die "the move outlasted the client: raise SECONDS_EACH"
      wait $!
      longest_ms >>"$work/without"
    done
    echo "| $engine | $keys | $(cell move) | $(cell during) | $(cell without) |"
    stop_quorate "$engine"
  done
done
