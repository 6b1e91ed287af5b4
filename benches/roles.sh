#!/usr/bin/env bash
# Processor time of the leader and of a follower for 1,000 operations, beside one Redis that syncs every write. When
# each node has its own machine, the leader's time bounds the cluster.
#
# A case is WORKLOAD:CLIENTS. It runs with all clients at the leader, and with the clients spread over all nodes. The
# systems take turns, and the table shows medians.
#
# Environment: CASES, PLACES, ROUNDS, SECONDS_EACH, SYSTEMS, QUORATE (another program), DIR (where the data goes, on a
# disk), KEEP=1, SKIP_BUILD=1.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

cases=${CASES:-put:1 put:64 put:256 get:64}
places=${PLACES:-leader all}
systems=${SYSTEMS:-paxos raft redis}
need redis-server redis-server
build
make_work

# measure SYSTEM PLACE CASE: appends the rate, and the milliseconds of the leader and of a follower.
measure() {
  local system=$1 nodes=127.0.0.1:${redis_port:-} leader=${redis_pid:-} followers=() first node json before
  if is_engine "$system"; then
    first=$(quorate_leader "$system") nodes=${quorate_nodes[$system]}
    leader=${quorate_pids[$system,$first]}
    for node in 1 2 3; do [ $node = "$first" ] || followers+=("${quorate_pids[$system,$node]}"); done
    [ "$2" = all ] || nodes=$(cut -d, -f"$first" <<<"$nodes")
  fi
  before="$(cpu_ms "$leader") $(cpu_ms "${followers[@]}")"
  json=$($quorate bench --json --node "$nodes" --workload "${3%:*}" --clients "${3#*:}" --keys 100000 --warmup 0 \
    --seconds "${SECONDS_EACH:-3}" 2>>"$work/load.log")
  echo "$(field ops_per_second <<<"$json") $(field ops <<<"$json") $before $(cpu_ms "$leader") $(cpu_ms "${followers[@]}")" |
    awk '{ printf "%d %.1f %.1f\n", $1, ($5 - $3) * 1000 / $2, ($6 - $4) * 500 / $2 }' >>"$work/$1-$2-$3"
}

for system in $systems; do
  start "$system"
  load "$system" --keys 100000 --fill --warmup 0 --seconds 0.1 >/dev/null
done

echo "| case | clients at | system | operations/s | leader, ms | follower, ms |"
echo "|---|---|---|--:|--:|--:|"
for case in $cases; do
  for place in $places; do
    for ((round = 1; round <= ${ROUNDS:-3}; round++)); do
      for system in $systems; do measure "$system" "$place" "$case"; done
    done
    for system in $systems; do
      line="| $case | $place | $system |"
      for column in 1 2 3; do
        line+=" $(cut -d' ' -f$column "$work/$system-$place-$case" | spread | cut -d' ' -f1) |"
      done
      echo "$line"
    done
  done
done
