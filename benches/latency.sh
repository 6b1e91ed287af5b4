#!/usr/bin/env bash
# How long a put takes at half of the highest load, for Quorate on both engines and for etcd, three nodes each, data on
# disk. The highest load of each is what 256 clients put that ask again at once. Then 64 clients put half of that a
# second, by the clock. A request that starts late, after a slow reply, counts that delay too. They also put half of
# etcd's highest load on each. The systems take turns; shown are medians, with the lowest and the highest.
#
# Environment: SYSTEMS, ROUNDS, SECONDS_EACH, KEYS, DIR (where the data goes, on a disk), KEEP=1.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

systems=${SYSTEMS:-paxos raft etcd}
rounds=${ROUNDS:-5}
seconds=${SECONDS_EACH:-6}
keys=${KEYS:-100000}

need etcd etcd-server
build
make_work
results=$work/results

declare -A highest
for system in $systems; do
  start "$system"
  echo "filling $system with $keys keys" >&2
  load "$system" --keys "$keys" --fill --warmup 0 --seconds 0.1 >/dev/null
done
for ((round = 1; round <= 3; round++)); do
  for system in $systems; do
    load "$system" --keys "$keys" --clients 256 --seconds 3 | field ops_per_second >>"$work/$system.highest"
  done
done
for system in $systems; do
  read -r highest[$system] _ < <(spread <"$work/$system.highest")
done

# measure SYSTEM HIGHEST: one run at half of that.
measure() {
  local rate json errors
  rate=$(awk "BEGIN { printf \"%d\", $2 / 2 }")
  json=$(load "$1" --keys "$keys" --clients 64 --rate "$rate" --seconds "$seconds")
  errors=$(grep -o '"errors":{[^}]*}' <<<"$json")
  echo "$1 $rate $(field ops_per_second <<<"$json") $(field p50_us <<<"$json") $(field p99_us <<<"$json")" \
    "$(field p999_us <<<"$json")" >>"$results"
  echo "round $round, $1: $(tail -1 "$results") $([ "$errors" = '"errors":{}' ] || echo "$errors")" >&2
}

for ((round = 1; round <= rounds; round++)); do
  for system in $systems; do
    measure "$system" "${highest[$system]}"
    [ "$system" = etcd ] || [ -z "${highest[etcd]:-}" ] || measure "$system" "${highest[etcd]}"
  done
done

echo "$(nproc) cores, $keys keys, $rounds runs of $seconds s each, median [lowest-highest], microseconds"
echo
echo "| system | highest puts/s | asked for | done | p50 | p99 | p99.9 |"
echo "|---|--:|--:|--:|--:|--:|--:|"
while read -r system rate; do
  line="| $system | ${highest[$system]} | $rate |"
  for column in 3 4 5 6; do
    read -r median low high < <(awk -v s="$system" -v r="$rate" -v c="$column" \
      '$1 == s && $2 == r { print $c }' "$results" | spread)
    line+=" $median [$low-$high] |"
  done
  echo "$line"
done < <(awk '{ print $1, $2 }' "$results" | sort -u)
