#!/usr/bin/env bash
# How long a small SET takes while something else goes on. One client at each measured node sets a key again and again.
#
#   kill     one node is killed, in turns the leader and a follower; with and without 20 clients in BLPOP at each other node
#   rolling  all nodes are restarted one after another; with and without such clients
#   large    another client of the node pipelines 100 SET of 1 MiB; beside one Redis that syncs every write
#   multi    another client of the node has a transaction of 100,000 INCR; beside the same Redis
#
# Environment: PARTS, RUNS, SYSTEMS, QUORATE (another program), DIR (where the data goes, on a disk), KEEP=1, SKIP_BUILD=1.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

runs=${RUNS:-20}
need redis-server redis-server
build
make_work

address() { cut -d, -f"$2" <<<"${quorate_nodes[$1]}"; }

# begin_clients FILE WAITING ADDRESS...: they add their times to the file until end_clients.
begin_clients() {
  rm -f "$work/begun"
  python3 benches/stalls.py clients "$work/begun" "$@" &
  clients=$!
  pids+=($!)
  wait_for 30 "the clients" test -e "$work/begun"
}

end_clients() {
  kill "$clients"
  wait "$clients"
}

# restart ENGINE NODE SIGNAL SECONDS FILE WAITING: the node is away for so long; the other two are measured.
restart() {
  local other=$(($2 % 3 + 1))
  begin_clients "$5" "$6" "$(address "$1" $other)" "$(address "$1" $((other % 3 + 1)))"
  kill -s "$3" "${quorate_pids[$1,$2]}"
  wait_for 10 "the end of node $2" is_gone "${quorate_pids[$1,$2]}" 2>/dev/null
  sleep "$4"
  start_quorate_node "$1" "$2"
  wait_for 30 "node $2" is_level "$1" "$2" $other
  end_clients
}

for system in ${SYSTEMS:-paxos raft redis}; do
  start "$system"
  for part in ${PARTS:-large multi kill rolling}; do
    case $part in
      large | multi)
        for ((run = 1; run <= 6; run++)); do
          if is_engine "$system"; then at=$(address "$system" $((run % 3 + 1))); else at=127.0.0.1:$redis_port; fi
          begin_clients "$work/$system-$part" 0 "$at"
          python3 benches/stalls.py "$part" "$at" >>"$work/$system-$part.took"
          end_clients
        done
        python3 benches/stalls.py report "$work/$system-$part"
        echo "  the load itself, seconds (median, lowest, highest): $(spread <"$work/$system-$part.took")"
        ;;
      kill | rolling)
        is_engine "$system" || continue
        for waiting in 20 0; do
          file=$work/$system-$part-$waiting-waiting
          for ((run = 1; run <= runs; run++)); do
            if [ "$part" = kill ]; then
              restart "$system" $((($(quorate_leader "$system") - run % 2) % 3 + 1)) KILL 2.5 "$file" $waiting
            else
              for node in 1 2 3; do restart "$system" $node TERM 0.5 "$file" $waiting; done
            fi
          done
          python3 benches/stalls.py report "$file"
        done
        ;;
    esac
  done
  ! is_engine "$system" || stop_quorate "$system"
done
