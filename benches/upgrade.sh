#!/usr/bin/env bash
# A cluster of three goes from the last release to this one, node after node, under 32 clients, and back
# again before the feature level is raised: is what the clients saw linearizable, and how long did writes stop?
#
#   benches/upgrade.sh              from 703eccf6, both engines, about a minute each once both versions are built
#   SHARDED=1 benches/upgrade.sh    with three groups, and also pipelines of transactions and scripts that span them
#
# The steps, each of which stops one node (SIGTERM) and starts it in the other version:
#   1. n3 and n2 to the new version, then back;
#   2. all to the new version, which is told to stay at the former feature level (`feature_level_max`), and n1 back;
#   3. all to the new version without that: the level rises, and what needs it is served.
#
# Environment: SYSTEMS, CLIENTS, DIR (where the data goes, on a disk), KEEP=1, SKIP_BUILD=1, and
# OLD (a binary of the former version, which is built otherwise).
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

from=703eccf6
# The highest feature level of that version.
former_level=13
systems=${SYSTEMS:-paxos raft}
clients=${CLIENTS:-32}

[ -n "${SKIP_BUILD:-}" ] || cargo build --release --bin quorate >&2
make_work
new=$quorate
old=${OLD:-}
if [ -z "$old" ]; then
  git clone -q --shared . "$work/former"
  git -C "$work/former" checkout -q "$from"
  (cd "$work/former" && cargo build --release --bin quorate) >&2
  old=$work/former/target/release/quorate
fi

# answers ENGINE NODE: whether the node says that it has recovered.
answers() { http_get "$(port_of "${quorate_debugs[$1,$2]}")" /readyz | grep '200 OK' >/dev/null; }

port_of() { echo "${1##*:}"; }

# level ENGINE NODE: the feature level of the group, as that node says.
level() {
  http_get "$(port_of "${quorate_debugs[$1,$2]}")" /debug/status | field feature_level | head -1
}

has_risen() {
  local level
  level=$(level "$1" "$2")
  [ "${level:-0}" -gt "$former_level" ]
}

# restart ENGINE NODE BINARY [LINE]: stops the node, and starts it in that version, with a line more in its
# configuration.
restart() {
  local engine=$1 node=$2 config=$work/$1/n$2/node.toml
  kill "${quorate_pids[$engine,$node]}"
  wait_for 30 "the end of node $node" is_gone "${quorate_pids[$engine,$node]}"
  sed -i '/^feature_level_max/d' "$config"
  [ -z "${4:-}" ] || sed -i "1i $4" "$config"
  quorate=$3 start_quorate_node "$engine" "$node"
  wait_for 30 "node $node of $engine" answers "$engine" "$node"
  echo "$engine: n$node runs $([ "$3" = "$old" ] && echo "$from" || echo "the new version")" >&2
  # The next one goes when this one has caught up and is linked again, as an operator would wait.
  wait_for 30 "node $node of $engine" caught_up "$engine" "$node"
}

applied() {
  http_get "$(port_of "${quorate_debugs[$1,$2]}")" /debug/status | field applied | head -1
}

# caught_up ENGINE NODE: whether it has applied what another one had a moment ago.
caught_up() {
  local other=$(($2 % 3 + 1)) wanted
  wanted=$(applied "$1" "$other") && [ "$(applied "$1" "$2")" -ge "$wanted" ]
}

hold="feature_level_max = $former_level"
echo "| system | what clients saw | longest pause of writes, ms | feature level after |"
echo "|---|---|--:|--:|"
for engine in $systems; do
  quorate=$old start_quorate "$engine" ${SHARDED:+--groups 3}
  if [ -n "${SHARDED:-}" ]; then
    python3 -B benches/transfers.py "${quorate_nodes[$engine]}" --seconds "${SECONDS_EACH:-40}" >"$work/$engine.transfers" &
    teller=$!
    pids+=($!)
  fi
  $new bench --json --node "${quorate_nodes[$engine]}" --workload mixed --clients "$clients" --keys 2000 ${SHARDED:+--pipeline 8} \
    --seconds "${SECONDS_EACH:-40}" --history "$work/$engine.jsonl" >"$work/$engine.json" 2>"$work/$engine.err" &
  loader=$!
  sleep 2
  for node in 3 2; do restart "$engine" $node "$new"; done
  for node in 3 2; do restart "$engine" $node "$old"; done
  for node in 3 2 1; do restart "$engine" $node "$new" "$hold"; done
  restart "$engine" 1 "$old"
  for node in 1 2 3; do
    ! has_risen "$engine" $node || die "the feature level of n$node of $engine has risen too early"
  done
  kill -0 $loader 2>/dev/null || die "the load has ended before the last step: give it more time, SECONDS_EACH"
  for node in 1 2 3; do restart "$engine" $node "$new"; done
  for node in 1 2 3; do
    wait_for 30 "a higher feature level on n$node" has_risen "$engine" $node
  done
  wait $loader || die "the load has failed: $(cat "$work/$engine.err")"
  verdict=$($new check "$work/$engine.jsonl" | head -1) || die "$verdict"
  if [ -n "${SHARDED:-}" ]; then
    wait "$teller" || die "the transfers have failed"
    verdict+="; transfers: $(cat "$work/$engine.transfers")"
  fi
  printf '| %s | %s | %.0f | %s |\n' "$engine" "$verdict" \
    "$(field longest_write_pause_ms <"$work/$engine.json")" "$(level "$engine" 1)"
  stop_quorate "$engine"
done
