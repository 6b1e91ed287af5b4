#!/usr/bin/env bash
# A node of three loses its disk while 1,000,000 keys of 256 bytes are stored: how long from its start until it
# is a member in full again, and answers linearizable reads out of its own state.
#
#   Quorate, each engine: `quorate node` with an empty directory, and nothing else. It is whole when the group's
#     newest configuration rules alone and names its new generation a voter, it has applied as much as the others,
#     and on Paxos its acceptor counts (it has heard `Intact`).
#   etcd: a member whose directory is gone cannot come back by itself. An operator has to remove the old member, add
#     a new one, and start it with --initial-cluster-state existing; the time runs from the removal, as if the operator
#     had been waiting for just that. It is whole when its own /health, a linearizable read, says so.
#
# Environment: SYSTEMS, KEYS, VALUE_SIZE, RUNS, DIR (where the data goes, on a disk), KEEP=1, SKIP_BUILD=1.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

systems=${SYSTEMS:-paxos raft etcd}
keys=${KEYS:-1000000}
value_size=${VALUE_SIZE:-256}
runs=${RUNS:-5}

need etcd etcd-server
need etcdctl etcd-client
build
make_work

now_ms() { date +%s%3N; }

quorate_replace() {
  local engine=$1 run victim other begin
  start_quorate "$engine"
  echo "$engine: filling with $keys keys" >&2
  $quorate bench --json --node "${quorate_nodes[$engine]}" --keys "$keys" --value-size "$value_size" \
    --fill --pipeline 16 --clients 64 --warmup 0 --seconds 0.1 >/dev/null 2>>"$work/load.log"
  for ((run = 1; run <= runs; run++)); do
    victim=$((run % 3 + 1)) other=$(((run + 1) % 3 + 1))
    lose_disk "$engine" "$victim"
    begin=$(now_ms)
    start_quorate_node "$engine" "$victim"
    wait_for 120 "node $victim" is_whole "$engine" "$victim" "$other"
    echo $(($(now_ms) - begin)) >>"$work/$engine.replace"
    echo "$engine, run $run, node $victim: $(tail -1 "$work/$engine.replace") ms" >&2
    sleep 2
  done
  stop_quorate "$engine"
}

# etcd_removed I: the member is none any more.
etcd_removed() {
  local list
  list=$(etcdctl member list) || return
  grep -q ", m$1," <<<"$list" || return 0
  etcdctl member remove "$(grep ", m$1," <<<"$list" | cut -d, -f1)"
}

# etcd_added I: a member is awaited at its address.
etcd_added() {
  local url=http://127.0.0.1:${etcd_peer_ports[$1]} list
  list=$(etcdctl member list) || return
  ! grep -qF "$url" <<<"$list" || return 0
  etcdctl member add "m$1" --peer-urls "$url"
}

etcd_replace() {
  local run victim other id cluster host=http://127.0.0.1 begin j
  start_etcd
  echo "etcd: filling with $keys keys" >&2
  $etcd_load --json --node "$etcd_urls" --keys "$keys" --value-size "$value_size" \
    --fill --clients 64 --warmup 0 --seconds 0.1 >/dev/null 2>>"$work/load.log"
  for ((run = 1; run <= runs; run++)); do
    victim=$((run % 3)) other=$(((run + 1) % 3))
    kill -9 "${etcd_pids[$victim]}"
    wait_for 10 "the end of m$victim" is_gone "${etcd_pids[$victim]}"
    rm -rf "$work/etcd/m$victim"
    begin=$(now_ms)
    export ETCDCTL_API=3 ETCDCTL_ENDPOINTS=$host:${etcd_ports[$other]}
    # The dead member may have led: then the first attempts time out.
    wait_for 60 "the removal of m$victim" etcd_removed "$victim"
    wait_for 60 "the addition of m$victim" etcd_added "$victim"
    cluster=
    for j in 0 1 2; do cluster+="${cluster:+,}m$j=$host:${etcd_peer_ports[$j]}"; done
    etcd --name "m$victim" --data-dir "$work/etcd/m$victim" \
      --listen-client-urls "$host:${etcd_ports[$victim]}" \
      --advertise-client-urls "$host:${etcd_ports[$victim]}" \
      --listen-peer-urls "$host:${etcd_peer_ports[$victim]}" \
      --initial-advertise-peer-urls "$host:${etcd_peer_ports[$victim]}" \
      --initial-cluster "$cluster" --initial-cluster-state existing \
      --quota-backend-bytes 8589934592 --logger zap --log-outputs "$work/etcd.m$victim.log" \
      >"$work/etcd.m$victim.out" 2>&1 &
    etcd_pids[$victim]=$!
    pids+=($!)
    wait_for 300 "m$victim" etcd_is_healthy "$victim"
    echo $(($(now_ms) - begin)) >>"$work/etcd.replace"
    echo "etcd, run $run, m$victim: $(tail -1 "$work/etcd.replace") ms" >&2
    sleep 5
  done
  for j in 0 1 2; do kill "${etcd_pids[$j]}" 2>/dev/null || true; done
}

for system in $systems; do
  if is_engine "$system"; then quorate_replace "$system"; else "${system}_replace"; fi
done
echo "From the start with an empty disk to a member in full, $keys keys of $value_size bytes, ms (median, lowest, highest of $runs):"
for system in $systems; do
  printf '  %-6s %s\n' "$system" "$(spread <"$work/$system.replace")"
done
