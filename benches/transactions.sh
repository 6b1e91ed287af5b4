#!/usr/bin/env bash
# What a transaction of two keys costs in a store of three groups: with both keys in one group, in two groups, and
# among ten hot keys. A case is KEYS:CLIENTS. The cases take turns, and the table shows medians. Processor time and
# journal syncs are those of all three nodes.
#
# Environment: CASES, ENGINES, ROUNDS, SECONDS_EACH, DIR (where the data goes, on a disk), KEEP=1, SKIP_BUILD=1.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

cases=${CASES:-one:1 two:1 one:64 two:64 hot:64}
seconds=${SECONDS_EACH:-3}
need python3 python3
build
make_work

# used ENGINE: the milliseconds of processor time and the syncs so far.
used() {
  local node
  echo -n "$(cpu_ms "${quorate_pids[$1,1]}" "${quorate_pids[$1,2]}" "${quorate_pids[$1,3]}") "
  for node in 1 2 3; do http_get "${quorate_debugs[$1,$node]##*:}" /metrics; done |
    awk '/^quorate_journal_syncs/ { sum += $2 } END { print sum }'
}

echo "| engine | keys | clients | transactions/s | p50 µs | p99 µs | longest µs | CPU µs each | syncs each |"
echo "|---|---|--:|--:|--:|--:|--:|--:|--:|"
for engine in ${ENGINES:-paxos raft}; do
  start_quorate "$engine" --groups 3 --shards 3
  for ((round = 1; round <= ${ROUNDS:-3}; round++)); do
    for case in $cases; do
      before=$(used "$engine")
      measured=$(python3 benches/transactions.py "${quorate_nodes[$engine]}" "$seconds" "${case#*:}" "${case%:*}")
      echo "$measured $before $(used "$engine")" | awk -v seconds="$seconds" \
        '{ printf "%d %d %d %d %d %.2f\n", $1 / seconds, $2, $3, $4, ($7 - $5) * 1000 / $1, ($8 - $6) / $1 }' \
        >>"$work/$engine-$case"
    done
  done
  for case in $cases; do
    line="| $engine | ${case%:*} | ${case#*:} |"
    for column in 1 2 3 4 5 6; do
      line+=" $(cut -d' ' -f$column "$work/$engine-$case" | spread | cut -d' ' -f1) |"
    done
    echo "$line"
  done
  stop_quorate "$engine"
done
