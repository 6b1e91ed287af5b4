#!/usr/bin/env bash
# What many groups cost: three nodes, and stores of 1, 10 and 50 groups by turns in one run. For each,
# puts and gets of 64 clients, and of all three nodes together the journal syncs, the processor time
# under load and while idle, and the memory after the load. Medians of RUNS.
#
# Environment: ENGINES, GROUPS_OF (numbers of groups; 0 is unsharded; the first is the baseline),
# THREADS (a list, as --group-threads takes them), CLIENTS, PIPELINE, KEYS, VALUE_SIZE, RUNS,
# SECONDS_EACH, DIR (where the data goes, on a disk), KEEP=1, SKIP_BUILD=1, QUORATE (another program).
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

engines=${ENGINES:-paxos raft}
groups=${GROUPS_OF:-1 10 50}
threads=${THREADS:-0}
clients=${CLIENTS:-64}
pipeline=${PIPELINE:-1}
keys=${KEYS:-100000}
value_size=${VALUE_SIZE:-256}
runs=${RUNS:-3}
seconds=${SECONDS_EACH:-4}

build
make_work

load() {
  $quorate bench --json --node "${quorate_nodes[$engine]}" --clients "$clients" --keys "$keys" \
    --value-size "$value_size" --warmup 0 "$@" 2>>"$work/load.log"
}

# The time, and the nodes' processor time in nanoseconds: clock ticks are too coarse for an idle node.
clocks() {
  local i
  for i in 1 2 3; do cat "/proc/${quorate_pids[$engine,$i]}"/task/*/schedstat; done |
    awk -v now="$(date +%s%N)" '{ sum += $1 } END { printf "%s %.0f\n", now, sum }'
}

syncs() {
  local i
  for i in 1 2 3; do http_get "${quorate_debugs[$engine,$i]##*:}" /metrics; done |
    awk '/^quorate_journal_syncs_total/ { sum += $NF } END { print sum }'
}

memory_kib() {
  local i
  for i in 1 2 3; do cat "/proc/${quorate_pids[$engine,$i]}/status"; done |
    awk '/^VmRSS/ { sum += $2 } END { print sum }'
}

for ((run = 1; run <= runs; run++)); do
  for engine in $engines; do
    for count in $groups; do
      for thread in $threads; do
        name=$work/$engine-$count-$thread-$run
        sharding=()
        [ "$count" = 0 ] || sharding=(--groups "$count")
        start_quorate "$engine" "${sharding[@]}" --group-threads "$thread"
        # Meanwhile the groups reach their feature level, from which they share syncs.
        load --workload put --fill --pipeline 16 --seconds 2 >/dev/null
        echo "$(syncs) $(clocks)" >"$name.counts"
        load --workload put --pipeline "$pipeline" --seconds "$seconds" >"$name.put"
        echo "$(syncs) $(clocks)" >>"$name.counts"
        load --workload get --pipeline "$pipeline" --seconds "$seconds" >"$name.get"
        sleep 3
        echo "$(memory_kib) $(clocks)" >>"$name.counts"
        sleep "$seconds"
        clocks >>"$name.counts"
        stop_quorate "$engine"
        echo "${name##*/} done" >&2
      done
    done
  done
done

python3 - "$work" "$engines" "$runs" "$groups" "$threads" "$seconds" <<'PY'
import json, statistics, sys
work, engines, runs, groups, threads, seconds = sys.argv[1:]
seconds = float(seconds)

def figures(name):
    put, get = (json.load(open(f"{name}.{kind}")) for kind in ("put", "get"))
    counts = [int(word) for word in open(f"{name}.counts").read().split()]
    syncs, _, cpu, syncs_after, _, cpu_after, kib, idle_from, idle_cpu, idle_to, idle_cpu_after = counts
    rate = put["ops_per_second"]
    return [
        rate,
        put["put"]["p99_us"] / 1000,
        (cpu_after - cpu) / 1000 / (rate * seconds),
        (syncs_after - syncs) / seconds,
        get["ops_per_second"],
        kib / 1024,
        1000 * (idle_cpu_after - idle_cpu) / (idle_to - idle_from),
    ]

print(f"Medians of {runs}. CPU, syncs and memory are those of all three nodes.\n")
print("| engine | groups | threads | puts/s | to the first | p99, ms | CPU per put, µs | syncs/s | gets/s | memory, MiB | idle CPU, ms/s |")
print("|---|" + "--:|" * 10)
for engine in engines.split():
    first = None
    for count in groups.split():
        for thread in threads.split():
            rows = [figures(f"{work}/{engine}-{count}-{thread}-{run + 1}") for run in range(int(runs))]
            rate, p99, cpu, syncs, gets, memory, idle = map(statistics.median, zip(*rows))
            first = first or rate
            print(f"| {engine} | {count if count != '0' else 'none'} | {thread} | {rate:,.0f} | {rate / first:.2f} | {p99:.1f} "
                  f"| {cpu:.0f} | {syncs:,.0f} | {gets:,.0f} | {memory:.0f} | {idle:.1f} |")
PY
