#!/usr/bin/env bash
# What a put or a get costs: the instructions that three nodes carry out for each, in user mode, counted by callgrind. Unlike
# times, they hardly depend on what else the machine does, so a change of one part in a hundred shows.
#
# One client sends batches of a fixed size, since the cost of an operation depends on its batch. It asks each node in turn, so
# it does not matter which of them leads.
#
# Arguments: two programs to compare, the older one first. With none: that of this checkout alone.
# Environment: WORKLOAD (put or get), ENGINE, SHARD_GROUPS (to shard the store), BATCH, BATCHES (for each node), ROWS, DIR (where the data goes), KEEP=1, SKIP_BUILD=1.
set -euo pipefail
programs=()
measured=()
for program in "$@"; do programs+=("$(realpath "$program")"); done
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

engine=${ENGINE:-raft}
workload=${WORKLOAD:-put}
batch=${BATCH:-64}
batches=${BATCHES:-100}
rows=${ROWS:-40}

need valgrind valgrind
need redis-benchmark redis-tools
((${#programs[@]})) || SKIP_BUILD=${SKIP_BUILD:-} build
((${#programs[@]})) || programs=("$PWD/$quorate")
make_work

# Sends this command to each node, in so many batches.
load() {
  local node
  for node in ${quorate_nodes[$engine]//,/ }; do
    redis-benchmark -h "${node%:*}" -p "${node##*:}" -q -c 1 -P "$batch" -n $(($2 * batch)) -r 1000 -d 100 -t "$1" &>>"$work/load.log"
  done
}

for program in "${programs[@]}"; do
  counts=$work/counts-$((${#measured[@]} + 1))
  measured+=("$counts")
  mkdir "$counts"
  # Its parts are words, and start_quorate takes them as such.
  quorate="valgrind --tool=callgrind --trace-children=yes --callgrind-out-file=$counts/%p $program"
  start_quorate "$engine" --faults false ${SHARD_GROUPS:+--groups "$SHARD_GROUPS"}
  nodes=("${quorate_pids[$engine,1]}" "${quorate_pids[$engine,2]}" "${quorate_pids[$engine,3]}")
  load set $((2000 / batch + 1))
  callgrind_control --zero "${nodes[@]}" &>>"$work/load.log"
  load "${workload/put/set}" "$batches"
  echo $((3 * batches * batch)) >"$counts/operations"
  callgrind_control --dump "${nodes[@]}" &>>"$work/load.log"
  stop_quorate "$engine"
  echo "$program done" >&2
done

python3 - "$workload" "$rows" "${measured[@]}" <<'PY'
import collections, glob, re, sys

def counted(counts):
    """Instructions for each operation, by function."""
    operations, sums = int(open(f"{counts}/operations").read()), collections.Counter()
    for path in glob.glob(f"{counts}/*.1"):
        names, function, is_call = {}, None, False
        for line in open(path):
            if name := re.match(r"c?fn=\((\d+)\)(?: (.*))?", line):
                if name[2]:
                    names[name[1]] = re.sub(r"('\d+|::h[0-9a-f]{16})$", "", name[2])
                if line[0] == "f":
                    function = names[name[1]]
            elif line.startswith("calls="):
                is_call = True
            elif line[0] in "0123456789+-*":
                if not is_call:
                    sums[function] += int(line.split()[1])
                is_call = False
    return {function: sum / operations for function, sum in sums.items()}

workload, rows, *paths = sys.argv[1:]
measured = [counted(path) for path in paths]
first, last = measured[0], measured[-1]
def print_row(name, numbers):
    change = f"{numbers[-1] - numbers[0]:+9,.0f}" if len(numbers) > 1 else ""
    print(" ".join(f"{number:9,.0f}" for number in numbers), change, name[:150])
print(f"instructions for each {workload}")
print_row("all", [sum(each.values()) for each in measured])
def weight(name):
    return abs(last.get(name, 0) - first.get(name, 0)) if len(measured) > 1 else last[name]
for name in sorted(set(first) | set(last), key=weight, reverse=True)[: int(rows)]:
    print_row(name, [each.get(name, 0) for each in measured])
PY
