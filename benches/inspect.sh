#!/usr/bin/env bash
# What looking into a cluster costs its clients: puts while nobody looks, while the trace streams, while a browser shows the
# writes, and during 1,000 debug requests a second. The cases take turns on one cluster. Many short runs keep the
# drift of the machine out of the ratios.
#
# Environment: ENGINE, CLIENTS (a list), CASES, RUNS, SECONDS_EACH, DIR (where the data goes), KEEP=1, SKIP_BUILD=1.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

engine=${ENGINE:-paxos}
# The case `nobody` shows the noise.
cases=${CASES:-nobody requests trace page}
runs=${RUNS:-21}
seconds=${SECONDS_EACH:-0.7}

need curl curl
need chromium chromium
build
make_work
start_quorate "$engine"
debug=${quorate_debugs[$engine,1]}
load "$engine" --workload put --clients 64 --fill --seconds 3 >/dev/null

# The browser stays open, since its start is not what is measured.
chromium --headless --no-sandbox --disable-background-networking --disable-component-update --no-first-run \
  --user-data-dir="$work/browser" --remote-debugging-port=0 --window-size=1280,900 about:blank &>"$work/browser.log" &
pids+=($!)
wait_for 30 "the browser" test -s "$work/browser/DevToolsActivePort"
browser=http://127.0.0.1:$(head -1 "$work/browser/DevToolsActivePort")/json

# Each starts to look, and adds its processes to `readers`.
look_nobody() { :; }
look_trace() {
  curl -sN "$debug/debug/v1/trace" >/dev/null &
  readers+=($!)
}
look_page() {
  tab=$(curl -sf -X PUT "$browser/new?$debug/%23writes" | sed -n 's/.*"id": "\(.*\)".*/\1/p')
  sleep 2
}
look_requests() {
  local path
  # Under load, curl stays below its rate.
  for path in v1/nodes v1/mailboxes v1/groups actors; do
    curl -s --rate 333/s -w '%{stderr}%{http_code}\n' "$debug/debug/$path#[1-100000]" >/dev/null 2>>"$work/requests" &
    readers+=($!)
  done
}

# look_away CASE
look_away() {
  ((${#readers[@]} == 0)) || { kill "${readers[@]}"; wait "${readers[@]}" || true; }
  [[ $1 != page ]] || curl -sf "$browser/close/$tab" >/dev/null
  # The nodes stop recording within four seconds after the last reader.
  [[ $1 != trace && $1 != page ]] || sleep 4
}

# measure NAME
measure() {
  local clients
  for clients in ${CLIENTS:-1 64}; do
    load "$engine" --workload put --clients "$clients" --seconds "$seconds" --warmup 0.2 >"$work/$clients-$1.json"
  done
}

for run in $(seq "$runs"); do
  for case in $cases; do
    measure "$case-$run-before"
    readers=()
    "look_$case"
    pids+=("${readers[@]}")
    began=$(date +%s%3N)
    measure "$case-$run"
    [[ $case != requests ]] || requests_ms=$((${requests_ms:-0} + $(date +%s%3N) - began))
    look_away "$case"
  done
done

# ratio CLIENTS CASE FIELD: the median of the ratios to the run before, in which nobody looked, and their middle half.
ratio() {
  local run
  for run in $(seq "$runs"); do
    echo "$(field "$3" <"$work/$1-$2-$run.json") $(field "$3" <"$work/$1-$2-$run-before.json")"
  done | awk '{ print $1 / $2 }' | sort -g |
    awk '{ v[NR] = $1 } END { q = int((NR + 3) / 4); printf "%.2f (%.2f to %.2f)", v[int((NR + 1) / 2)], v[q], v[NR + 1 - q] }'
}

echo "| clients | who looks | puts per second, to nobody | p99, to nobody |"
echo "|--:|---|--:|--:|"
for clients in ${CLIENTS:-1 64}; do
  for case in $cases; do
    echo "| $clients | $case | $(ratio "$clients" "$case" ops_per_second) | $(ratio "$clients" "$case" p99_us) |"
  done
done
[ ! -f "$work/requests" ] || echo "$(($(grep -c 200 "$work/requests") * 1000 / requests_ms)) debug requests were answered each second"
