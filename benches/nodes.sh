#!/usr/bin/env bash
# What a further node saves: the processor time of the busiest node for a thousand puts, with 3, 6 and 9 nodes on this machine.
# The load has a fixed rate and asks all nodes, so the figures do not depend on the number of processors.
#
# Environment: ENGINES, RATE (puts a second), SECONDS_EACH, DIR (where the data goes), KEEP=1, SKIP_BUILD=1.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

rate=${RATE:-2000}
seconds=${SECONDS_EACH:-10}

build
make_work

# The processor time of each process so far, in milliseconds.
times_ms() {
  local pid
  for pid in "$@"; do awk -v hz="$(getconf CLK_TCK)" '{ print ($14 + $15) * 1000 / hz }' "/proc/$pid/stat"; done
}

echo "| engine | nodes | busiest node, ms for 1,000 puts | all nodes | idle, ms a second for each node |"
echo "|---|--:|--:|--:|--:|"
for engine in ${ENGINES:-paxos raft}; do
  start_quorate "$engine" --faults false
  clients=${quorate_nodes[$engine]}
  first=${clients%%,*}
  nodes=("${quorate_pids[$engine,1]}" "${quorate_pids[$engine,2]}" "${quorate_pids[$engine,3]}")
  until [[ $($quorate status --dir "$work/$engine" --json) == *'"feature_level":'[4-9]* ]]; do sleep 0.2; done
  for count in 3 6 9; do
    while ((${#nodes[@]} < count)); do
      log=$work/$engine-$((${#nodes[@]} + 1)).log
      touch "$log"
      $quorate node --join "$first" --dir "${log%.log}" --json >"$log" 2>>"$work/joined.log" &
      nodes+=($!)
      pids+=($!)
      until grep -q '"member"' "$log"; do kill -0 $!; sleep 0.1; done
      clients+=,$(grep -o '"resp":"[^"]*"' "$log" | head -1 | cut -d'"' -f4)
    done
    ((count == 3)) || { sleep 2; $quorate shards divide --node "$first" &>>"$work/joined.log"; }
    before=$(times_ms "${nodes[@]}")
    sleep 5
    idle=$(times_ms "${nodes[@]}")
    puts=$($quorate bench --json --workload put --clients 72 --rate "$rate" --seconds "$seconds" --node "$clients" 2>>"$work/load.log" | field ops)
    paste <(echo "$before") <(echo "$idle") <(times_ms "${nodes[@]}") | awk -v puts="$puts" -v name="$engine" '
      { used = ($3 - $2) * 1000 / puts; all += used; if (used > most) most = used; idle += ($2 - $1) / 5 }
      END { printf "| %s | %d | %.0f | %.0f | %.1f |\n", name, NR, most, all, idle / NR }'
  done
  kill "${nodes[@]:3}"
  wait "${nodes[@]:3}" || true
  stop_quorate "$engine"
done
