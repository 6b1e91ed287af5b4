#!/usr/bin/env bash
# Moves a Redis under load into three nodes, and judges the result key by key.
#
#   single    one Redis with keys of all types under 2,000 writes a second; then the way back
#   cluster   a Redis Cluster of three masters
#   killed    one Redis; the import and Redis are each killed while loading and while following
#   gigabyte  an idle Redis with 1 KB strings, beside `redis-cli --rdb` and Redis' own replica
#
# Environment: PARTS, KEYS, ENGINE, QUORATE (another program), DIR (where the data goes, on a disk), KEEP=1, SKIP_BUILD=1.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

engine=${ENGINE:-raft}
need redis-server redis-server
/usr/bin/python3 -c 'import hiredis' 2>/dev/null || need python3-hiredis python3-hiredis
build
make_work

for part in ${PARTS:-single cluster killed gigabyte}; do
  echo "$part:"
  start_quorate "$engine"
  /usr/bin/python3 -u benches/moving.py "$part" "${KEYS:-1000000}" "$quorate" "${quorate_nodes[$engine]}" "$work/$engine"
  echo "  peak memory of a node: $(awk '/VmHWM/ { print int($2 / 1024) }' "/proc/${quorate_pids[$engine,1]}/status") MiB"
  stop_quorate "$engine"
done
