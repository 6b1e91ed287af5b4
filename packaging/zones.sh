#!/usr/bin/env bash
# Follows docs/operate/machines.md, and then restarts nodes and cuts off zones under load: packaging/zones.sh BINARY
set -euo pipefail
export LC_ALL=C

# shellcheck source=namespaces.sh
. "$(dirname "$(realpath "$0")")/namespaces.sh"

zones=(- a b c a b c a)
# The machine of the operator and the clients.
desk=9
url='' token=''
declare -A commands=()

at_desk() { on "$desk" "cd $work && export QUORATE_URL=$url && $1"; }
field() { python3 -c 'import json, sys; it = json.load(sys.stdin); print(eval(sys.argv[1]))' "$1"; }

settle() { at_desk 'quorate shards status --wait' >"$work/last" 2>&1 || die "the store does not settle: $(<"$work/last")"; }

# addresses MACHINE...
addresses() {
  local all
  all=$(printf '10.0.0.%s:7001,' "$@")
  echo "${all%,}"
}

# launch MACHINE: runs its first command, or starts its node again.
launch() {
  start "$1" "-C /var/lib/quorate ${commands[$1]}"
  commands[$1]='quorate start'
}

join() {
  boot "$1"
  commands[$1]=$(joining "$token" "${zones[$1]}")
  launch "$1"
  wait_for "node $1 to be a member" grep -q 'is a member now' "$work/$1/log"
}

# load NAME SECONDS MACHINE...: eight clients record a history, in the background.
load() {
  on "$desk" "QUORATE_URL=$url exec quorate bench --workload mixed --keys 500 --clients 8 --rate 300 --warmup 0 --json \
    --seconds $2 --history $work/$1.jsonl --node $(addresses "${@:3}")" >"$work/$1.json" &
  loading=$!
  wait_for 'the load' are_connected
}
are_connected() { [ "$(on "$desk" 'ss -Htn state established' | wc -l)" -ge 8 ]; }

# judge NAME: waits for the load, and checks its history.
judge() {
  wait "$loading" || die "the load has failed: $(<"$work/$1.json")"
  quorate check "$work/$1.jsonl" >"$work/verdict" || die "clients saw what cannot be: $(<"$work/verdict")"
}

# slowest_ms NAME: the longest operation of a history. The load's own figure includes the time to connect.
slowest_ms() {
  python3 -c 'import json, sys
begun, longest = {}, 0
for event in map(json.loads, sys.stdin):
    longest = max(longest, event["t"] - begun.setdefault(event["op"], event["t"]))
print(longest // 1000)' <"$work/$1.jsonl"
}

# serves_all MACHINE...: whether these nodes write and read keys of all shards without an error.
serves_all() {
  at_desk "quorate bench --workload mixed --keys 2000 --fill --seconds 0.5 --warmup 0 --json --node $(addresses "$@")" |
    field 'sum(it["errors"].values())' | grep -qx 0
}

boot "$desk"
boot 1
commands[1]="$(page_command operate/machines.md 'quorate init') --certificate-seconds 60"
launch 1
token=$(on 1 'cat /var/lib/quorate/quorate-node/token')
url=$(on 1 'cat /var/lib/quorate/quorate-node/url')
join 2
join 3
at_desk 'quorate put colour green' >/dev/null
at_desk "$(page_command operate/machines.md 'quorate status')" >/dev/null
at_desk "$(page_command operate/machines.md 'quorate doctor')" | grep 'keeps its majority without any one of a, b, c' >/dev/null ||
  die 'the doctor does not know the zones'
at_desk "$(page_command operate/machines.md 'quorate backup')" >/dev/null
[[ $(on "$desk" 'redis-cli -h 10.0.0.2 -p 7001 get colour') == *'encrypted connections only'* ]] || die 'a stranger is served'
ok 'three machines are protected, with one command each'

expired=$(at_desk 'quorate token create --seconds 1')
revoked=$(at_desk "$(page_command operate/machines.md 'quorate token create')")
name=${revoked#*//}
name=${name%%:*}
at_desk "$(page_command operate/machines.md 'quorate token list')" | grep "$name" >/dev/null || die "$name is not listed"
revoke=$(page_command operate/machines.md 'quorate token revoke')
at_desk "${revoke/NAME/$name}" >/dev/null
count_tokens() { [ "$(at_desk 'quorate token list --json' | field 'len(it["tokens"])')" = "$1" ]; }
wait_for 'a token to expire' count_tokens 1
for line in "$expired" "$revoked" "quorate join ${token/@/0@}"; do
  if answer=$(on "$desk" "cd /var/lib/quorate && $line" 2>&1) || [[ $answer != *'the token '* ]]; then die "$line: $answer"; fi
done
ok 'a wrong, expired or revoked token admits nobody'

# The clients of a node that stops lose their connections, so each load stays at the third.
for round in '2 3 1' '1 3 2'; do
  read -r first second third <<<"$round"
  load restart 8 "$third"
  for i in "$first" "$second"; do
    may_stop=$(page_command operate/machines.md 'quorate may-stop')
    at_desk "${may_stop/n2/n$i} --node 10.0.0.$third:7001" >/dev/null 2>&1
    stop "$i"
    if at_desk "quorate may-stop --node 10.0.0.$third:7001" >/dev/null; then die 'a second node may stop'; fi
    launch "$i"
  done
  kill -0 "$loading" || die 'the load has ended before the restarts'
  judge restart
  [ "$(field 'sum(it["errors"].values())' <"$work/restart.json")" = 0 ] || die "a restart causes errors: $(<"$work/restart.json")"
  ok "n$first and n$second have restarted; the slowest operation took $(slowest_ms restart) ms"
  rm "$work/restart.jsonl"
done

join 4
at_desk 'quorate shards divide' >/dev/null 2>&1
settle
ok 'a fourth machine has joined'

load renewal 50 1 2 3 4
# Each command has a handshake of its own.
while kill -0 "$loading" 2>/dev/null; do
  for i in 1 2 3 4; do at_desk "quorate append log x --node 10.0.0.$i:7001" >/dev/null || die "n$i has failed"; done
  sleep 1
done
judge renewal
[ "$(field 'sum(it["errors"].values())' <"$work/renewal.json")" = 0 ] || die "renewal causes errors: $(<"$work/renewal.json")"
for i in 1 2 3 4; do [ "$(grep -c 'renewed certificate' "$work/$i/log")" -ge 2 ] || die "n$i renews nothing"; done
ok 'certificates of a minute are renewed under load'

at_desk 'quorate shards set lost-after 5' >/dev/null
join 5
for count in 6 7; do
  join "$count"
  settle
  for zone in a b c; do
    cut_off=() outside=()
    for ((i = 1; i <= count; i++)); do
      if [ "${zones[i]}" = "$zone" ]; then cut_off+=("$i"); else outside+=("$i"); fi
    done
    placement="quorate shards --json --node 10.0.0.${outside[0]}:7001"
    replicas='[sorted(group["nodes"]) for group in it["groups"]]'
    before=$(at_desk "$placement" | field "$replicas")
    load zone 10 "${cut_off[@]}" "${outside[@]}"
    # The zone's nodes still reach each other, and the clients reach them.
    for i in "${cut_off[@]}"; do on "$i" "printf 'route add blackhole 10.0.0.%s\n' ${outside[*]} | ip -batch -"; done
    for i in "${outside[@]}"; do on "$i" "printf 'route add blackhole 10.0.0.%s\n' ${cut_off[*]} | ip -batch -"; done
    cut=$SECONDS
    kill -0 "$loading" || die 'the load has ended before the cut'
    judge zone
    # The cut lasts longer than `lost-after`.
    while :; do
      serves_all "${outside[@]}" || die "not all keys are served without zone $zone"
      ((SECONDS - cut <= 7)) || break
    done
    at_desk "quorate backup --out $work/$count$zone.backup --node 10.0.0.${outside[0]}:7001 --wait-ms 3000" >/dev/null
    [ "$(at_desk "$placement" | field "$replicas")" = "$before" ] || die "replicas move without zone $zone"
    for ((i = 1; i <= count; i++)); do on "$i" 'ip route flush type blackhole'; done
    wait_for "zone $zone" at_desk "quorate may-stop n${outside[0]}"
    settle
    ok "$count nodes serve all keys without zone $zone: $(head -n 1 "$work/verdict"), $(field 'sum(it["errors"].values())' <"$work/zone.json") errors"
    rm "$work/zone.jsonl"
  done
done

at_desk 'quorate shards set lost-after 1800' >/dev/null
stop 4
plug 4 10.0.0.14
launch 4
at_desk "$(page_command operate/machines.md 'quorate members replace')" >/dev/null
is_green() { [ "$(at_desk 'quorate get colour --node 10.0.0.14:7001')" = green ]; }
wait_for 'n4 at its new address' is_green
stop 4
launch 4
wait_for 'all links to n4' at_desk 'quorate doctor'
ok 'a machine has a new address'
stop 1 2 3 4 5 6 7
