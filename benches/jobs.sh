#!/usr/bin/env bash
# Queues of well-known libraries for jobs, and chats, while nodes are killed, frozen, and lose their disks: which jobs are
# lost, and which are done twice. Each library has one process that puts jobs and two that do them, each at a node of its
# own. In a chat one process says things at a node, and one hears them at another.
#
# A job counts as lost when the library has acknowledged it, and it is not done though no other one was done for two
# minutes and a half. It is late if it is done only after the workers restart: they had taken it without getting the reply.
#
# Environment: ENGINE, MINUTES, LIBRARIES, CHATS, A_SECOND (jobs of each library), DIR (where the data goes, on a disk),
# PACKAGES (where those of the libraries are kept for the next run), KEEP=1, SKIP_BUILD=1.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

engine=${ENGINE:-raft}
minutes=${MINUTES:-10}
libraries=${LIBRARIES:-bullmq bull bee-queue rq dramatiq arq}
chats=${CHATS-socket.io channels}
a_second=${A_SECOND:-10}

need node nodejs
need npm npm
need python3 python3-venv
build
make_work
packages=$(realpath -m "${PACKAGES:-$work/packages}")
if [ ! -e "$packages/done" ]; then
  echo "fetching the libraries" >&2
  mkdir -p "$packages"
  npm install --silent --no-audit --no-fund --prefix "$packages" bullmq bull bee-queue ioredis \
    socket.io socket.io-client @socket.io/redis-streams-adapter >"$work/npm.log" 2>&1
  python3 -m venv "$packages/python"
  "$packages/python/bin/pip" install -q rq dramatiq[redis] arq channels_redis >"$work/pip.log" 2>&1
  touch "$packages/done"
fi

# keep NAME COMMAND...: runs it, again whenever it ends.
keep() {
  local name=$1
  shift
  (
    trap 'kill "$child" 2>/dev/null; exit' TERM
    while :; do
      "$@" &
      child=$!
      wait "$child" || true
      sleep 1
    done
  ) >>"$work/$name.log" 2>&1 &
  pids+=($!)
}

# side LIBRARY put|work NODE: starts one process of a library.
side() {
  local file=$work/$1.$2 address program
  address=$(cut -d, -f"$3" <<<"${quorate_nodes[$engine]}")
  touch "$file"
  case $1 in
    bullmq | bull | bee-queue | socket.io) program=(node benches/jobs/jobs.mjs "$packages") ;;
    *) program=("$packages/python/bin/python" benches/jobs/jobs.py) ;;
  esac
  keep "$1.$2.$3" "${program[@]}" "$1" "$2" "$address" "$file" "$a_second"
}

# missing LIBRARY: jobs that were acknowledged and are not done.
missing() { comm -23 <(sort -u "$work/$1.put") <(sort -u "$work/$1.work") | wc -l; }

all_missing() {
  local library sum=0
  for library in $libraries $chats; do sum=$((sum + $(missing "$library"))); done
  echo $sum
}

# wait_for_missing: as long as there is progress.
wait_for_missing() {
  local last=$SECONDS left now
  left=$(all_missing)
  while [ "$left" -gt 0 ] && [ $((SECONDS - last)) -lt 150 ]; do
    sleep 1
    now=$(all_missing)
    [ "$now" = "$left" ] || last=$SECONDS
    left=$now
  done
}

start_quorate "$engine"
putting=() working=()
for library in $libraries; do
  side "$library" work 1
  working+=("${pids[-1]}")
  side "$library" work 2
  working+=("${pids[-1]}")
  side "$library" put 3
  putting+=("${pids[-1]}")
done

for chat in $chats; do
  side "$chat" work 1
  wait_for 30 "$chat" test -s "$work/$chat.work"
  side "$chat" put 3
  putting+=("${pids[-1]}")
done

declare -A faults=([killed]=0 [frozen]=0 [disks]=0)
end=$((SECONDS + 60 * minutes))
while [ $SECONDS -lt $end ]; do
  sleep $((5 + RANDOM % 6))
  node=$(quorate_leader "$engine") || continue
  other=$((node % 3 + 1)) over=is_level
  case $((RANDOM % 3)) in
    0)
      kill -9 "${quorate_pids[$engine,$node]}"
      wait_for 10 "the end of node $node" is_gone "${quorate_pids[$engine,$node]}"
      sleep $((RANDOM % 4))
      start_quorate_node "$engine" "$node"
      faults[killed]=$((faults[killed] + 1))
      ;;
    1)
      kill -STOP "${quorate_pids[$engine,$node]}"
      sleep $((1 + RANDOM % 4))
      kill -CONT "${quorate_pids[$engine,$node]}"
      faults[frozen]=$((faults[frozen] + 1))
      ;;
    2)
      node=$((RANDOM % 3 + 1)) other=$((node % 3 + 1)) over=is_whole
      lose_disk "$engine" "$node"
      start_quorate_node "$engine" "$node"
      faults[disks]=$((faults[disks] + 1))
      ;;
  esac
  # No second one before the first is over: a majority has to be there.
  wait_for 60 "node $node" "$over" "$engine" "$node" "$other"
done

kill "${putting[@]}"
wait_for_missing
declare -A late
for library in $libraries $chats; do late[$library]=$(missing "$library"); done
if [ "$(all_missing)" -gt 0 ]; then
  # Those that keep them going start them again.
  for keeper in "${working[@]}"; do pkill -P "$keeper" || true; done
  wait_for_missing
fi

echo "$engine, $minutes minutes: ${faults[killed]} leaders killed, ${faults[frozen]} frozen, ${faults[disks]} disks lost"
echo
echo "| library | acknowledged | late | lost | done twice |"
echo "|---|--:|--:|--:|--:|"
for library in $libraries $chats; do
  twice=$(sort "$work/$library.work" | uniq -d | wc -l)
  lost=$(missing "$library")
  echo "| $library | $(sort -u "$work/$library.put" | wc -l) | $((late[$library] - lost)) | $lost | $twice |"
done
