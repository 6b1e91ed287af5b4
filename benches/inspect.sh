#!/usr/bin/env bash
# What looking into a cluster costs its clients: puts while nobody looks, while the trace streams, while a browser shows the
# writes, and during 1,000 debug requests a second. The cases take turns on one cluster. Medians of RUNS.
#
# Environment: ENGINE, CLIENTS (a list), CASES, RUNS, SECONDS_EACH, DIR (where the data goes), KEEP=1, SKIP_BUILD=1.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

engine=${ENGINE:-paxos}
cases=${CASES:-nobody trace page requests again}
runs=${RUNS:-9}
seconds=${SECONDS_EACH:-2}

need curl curl
need chromium chromium
build
make_work
start_quorate "$engine"
debug=${quorate_debugs[$engine,1]}
load "$engine" --workload put --clients 64 --fill --seconds 3 >/dev/null

# Each starts its processes in the background.
look_nobody() { :; }
# This case shows the noise.
look_again() { :; }
look_trace() { curl -sN "$debug/debug/v1/trace" >/dev/null & }
look_page() {
  chromium --headless --no-sandbox --user-data-dir="$work/browser" --remote-debugging-port=0 --window-size=1280,900 \
    "$debug/#writes" &>"$work/browser.log" &
  # Its start is not what is measured.
  sleep 4
}
look_requests() {
  local path
  for path in v1/nodes v1/mailboxes v1/groups actors; do
    curl -s --rate 250/s -w '%{stderr}%{http_code}\n' "$debug/debug/$path#[1-100000]" >/dev/null 2>>"$work/requests" &
  done
}

for run in $(seq "$runs"); do
  for clients in ${CLIENTS:-1 64}; do
    for case in $cases; do
      "look_$case"
      mapfile -t lookers < <(jobs -p | grep -vx "${quorate_locals[$engine]}")
      pids+=("${lookers[@]}")
      before=$(cpu_ms "${quorate_pids[@]}")
      load "$engine" --workload put --clients "$clients" --seconds "$seconds" --warmup 0 >"$work/$clients-$case-$run.json"
      ops=$(field ops <"$work/$clients-$case-$run.json")
      echo "{\"cpu_ns\":$((($(cpu_ms "${quorate_pids[@]}") - before) * 1000000 / ops))}" >>"$work/$clients-$case-$run.json"
      ((${#lookers[@]} == 0)) || { kill "${lookers[@]}"; wait "${lookers[@]}" || true; }
      # The nodes stop recording three seconds after the last reader.
      [[ $case != trace && $case != page ]] || sleep 4
    done
  done
done

# ratio CLIENTS CASE FIELD: the median of the ratios to the run before it in which nobody looked, with the lowest and the highest.
ratio() {
  local run
  for run in $(seq "$runs"); do
    echo "$(field "$3" <"$work/$1-$2-$run.json") $(field "$3" <"$work/$1-nobody-$run.json")"
  done | awk '{ print $1 / $2 }' | spread | awk '{ printf "%.2f (%.2f to %.2f)", $1, $2, $3 }'
}

echo "| clients | who looks | puts per second, to nobody | p99, to nobody | the nodes' CPU per put, to nobody |"
echo "|--:|---|--:|--:|--:|"
for clients in ${CLIENTS:-1 64}; do
  for case in ${cases#nobody}; do
    echo "| $clients | $case | $(ratio "$clients" "$case" ops_per_second) | $(ratio "$clients" "$case" p99_us) | $(ratio "$clients" "$case" cpu_ns) |"
  done
done
[ ! -f "$work/requests" ] || echo "$(grep -c 200 "$work/requests") debug requests were answered in all"
