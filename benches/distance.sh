#!/usr/bin/env bash
# Puts and linearizable gets between distant nodes, on both engines and etcd over the same links. Each of three network
# namespaces has one node of each system. vde's wirefilter delays every packet between two namespaces. The clients run
# beside the leader, and then beside a follower. Needs root.
#
# Environment: DELAYS (ms each way), CLIENTS, SECONDS_EACH, SYSTEMS, DIR (where the data goes, on a disk), KEEP=1,
# SKIP_BUILD=1.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

systems=${SYSTEMS:-paxos raft etcd}
need etcd etcd-server
need wirefilter vde2
need ip iproute2
need curl curl
build
make_work
space=quorate-bench-$$
trap 'empty_all; cleanup; for i in 1 2 3; do ip netns delete "$space-$i"; done' EXIT
declare -A ports=([paxos]=7000 [raft]=7010 [etcd]=7020)

# on NODE COMMAND...: runs a command in a node's namespace.
on() { ip netns exec "$space-$1" "${@:2}"; }

# spawn NODE COMMAND...: the same in the background.
spawn() {
  ip netns exec "$space-$1" "${@:2}" >>"$work/log" 2>&1 &
  pids+=($!)
}

is_empty() { [ -z "$(ip netns pids "$space-$1")" ]; }

# Kills all processes of the namespaces. After SIGTERM, etcd would wait for peers that it cannot reach.
empty_all() {
  local i
  for i in 1 2 3; do
    ip netns pids "$space-$i" | xargs -r kill -9 || true
    wait_for 10 "the end of node $i" is_empty "$i"
  done 2>/dev/null
  pids=()
}

# wire ONE OTHER DELAY: connects two namespaces.
wire() {
  local one other
  spawn "$1" dpipe vde_plug "tap://to$2" = wirefilter -d "$3" = ip netns exec "$space-$2" vde_plug "tap://to$1"
  for one in "$1" "$2"; do
    other=$(($1 + $2 - one))
    wait_for 10 "the wire" on "$one" ip link set "to$other" up
    on "$one" ip route add "10.77.0.$other" dev "to$other" src "10.77.0.$one"
  done
}

# start_node SYSTEM NODE DIRECTORY: its ports are for clients, peers and debugging.
start_node() {
  local port=${ports[$1]} me=10.77.0.$2 i all=
  mkdir -p "$3"
  if [ "$1" = etcd ]; then
    for i in 1 2 3; do all+="${all:+,}m$i=http://10.77.0.$i:$((port + 1))"; done
    spawn "$2" etcd --name "m$2" --data-dir "$3/data" --initial-cluster "$all" \
      --listen-client-urls "http://127.0.0.1:$port" --advertise-client-urls "http://127.0.0.1:$port" \
      --listen-peer-urls "http://$me:$((port + 1))" --initial-advertise-peer-urls "http://$me:$((port + 1))"
    return
  fi
  for i in 1 2 3; do all+="{ node = $i, peer = '10.77.0.$i:$((port + 1))', resp = '10.77.0.$i:$port' },"; done
  printf '%s\n' "cluster_id = 'bench'" "node = $2" "dir = '$3/data'" "engine = '$1'" "bootstrap = true" \
    "protected_mode = false" "listen_resp = '0.0.0.0:$port'" "listen_peer = '$me:$((port + 1))'" \
    "listen_debug = '127.0.0.1:$((port + 2))'" "nodes = [$all]" >"$3/node.toml"
  spawn "$2" "$quorate" node --config "$3/node.toml"
}

# leader SYSTEM: the node that leads.
leader() {
  local i
  if [ "$1" != etcd ]; then
    on 1 "$quorate" put bench:ready 1 --node "127.0.0.1:${ports[$1]}" >/dev/null &&
      on 1 curl -s "127.0.0.1:$((${ports[$1]} + 2))/debug/status" | field leader | grep .
    return
  fi
  for i in 1 2 3; do
    on "$i" curl -s "127.0.0.1:${ports[etcd]}/metrics" | grep '^etcd_server_is_leader 1' >/dev/null && echo "$i" && return
  done
  return 1
}

# measure SYSTEM NODE WORKLOAD CLIENTS: operations a second, and the median in ms.
measure() {
  local program=("$quorate" bench --node "127.0.0.1:${ports[$1]}") json
  [ "$1" != etcd ] || program=("$etcd_load" --node "http://127.0.0.1:${ports[etcd]}")
  json=$(on "$2" "${program[@]}" --json --workload "$3" --clients "$4" --keys 100 --warmup 0.5 \
    --seconds "${SECONDS_EACH:-2}" 2>>"$work/load.log")
  awk "BEGIN { printf \"%d, %.1f ms\", $(field ops_per_second <<<"$json"), $(field p50_us <<<"$json") / 1000 }"
}

for i in 1 2 3; do
  ip netns add "$space-$i"
  on "$i" ip link set lo up
  on "$i" ip address add "10.77.0.$i/32" dev lo
done

echo "| delay, ms | clients at | workload | clients | ${systems// / | } |"
echo "|--:|---|---|--:|$(for _ in $systems; do printf -- '--:|'; done)"
for delay in ${DELAYS:-1 25}; do
  wire 1 2 "$delay"
  wire 1 3 "$delay"
  wire 2 3 "$delay"
  for system in $systems; do
    for i in 1 2 3; do start_node "$system" "$i" "$work/$delay/$system$i"; done
  done
  for system in $systems; do wait_for 30 "$system" leader "$system"; done
  for place in leader follower; do
    for workload in put get; do
      for clients in ${CLIENTS:-1 64}; do
        line="| $delay | $place | $workload | $clients |"
        for system in $systems; do
          node=$(leader "$system")
          [ $place = leader ] || node=$((node % 3 + 1))
          line+=" $(measure "$system" "$node" $workload "$clients") |"
        done
        echo "$line"
      done
    done
  done
  empty_all
done
