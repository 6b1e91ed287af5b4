#!/usr/bin/env bash
# Follows the pages on one machine as a newcomer would: packaging/one-machine.sh BINARY
# The commands are those of README.md and docs/. They have a directory, and a network in which all ports are free, that
# end with this process. Needs root, or a system that lets others make namespaces.
set -euo pipefail
export LC_ALL=C

die() {
  echo "FAILED: $*" >&2
  [ ! -e log ] || tail -n 20 log >&2
  exit 1
}

self=$(realpath "$0")
# shellcheck source=packaging/pages.sh
. "$(dirname "$self")/pages.sh"

if [ "${2:-}" != inside ]; then
  [ $# = 1 ] || die "usage: $0 BINARY"
  binary=$(realpath -e -- "$1")
  for command in unshare ip redis-cli curl; do
    command -v $command >/dev/null || die "$command is missing: apt-get install util-linux iproute2 redis-tools curl"
  done
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  mkdir "$work/bin"
  ln -s "$binary" "$work/bin/quorate"
  cd "$work"
  as=()
  [ "$(id -u)" = 0 ] || as=(--map-root-user)
  unshare "${as[@]}" --net --mount --pid --fork --kill-child --mount-proc "$self" "$binary" inside </dev/null
  exit
fi

ip link set lo up
PATH=$PWD/bin:$PATH
unset "${!QUORATE_@}"

password=
net=10.0.0.
from=$SECONDS
ok() { printf 'ok, %2d s: %s\n' "$((SECONDS - from))" "$*"; }

# wait_for WHAT COMMAND...: until the command succeeds, 60 seconds at most.
wait_for() {
  local what=$1 end=$((SECONDS + 60))
  shift
  until "$@" >/dev/null 2>&1; do
    ((SECONDS < end)) || die "waited 60 s for $what"
    sleep 0.05
  done
}

# follow PAGE START: does what the page tells.
follow() {
  local command
  command=$(page_command "$1" "$2") || exit
  eval "$command" || die "$1: \`$command\` fails with $?"
}

# hears TEXT PAGE START: the same, and the answer has this text.
hears() {
  local answer
  answer=$(follow "$2" "$3") || exit
  [[ $answer == *"$1"* ]] || die "$2: \`$3\` answers $answer"
}

running=()

# begin PAGE START: starts what goes on until it is stopped, and waits until it is ready.
begin() {
  local command
  command=$(page_command "$1" "$2") || exit
  # What cargo would build is there.
  command=${command/cargo run --/quorate}
  rm -f log
  bash -c "exec $command" >log 2>&1 &
  running+=($!)
  wait_for "\`$command\`" grep -qE '^ready in|is a member' log
}

# stop: Ctrl-C for what was begun last.
stop() {
  kill -INT "${running[-1]}"
  wait "${running[-1]}" || die "it ends with $?"
  unset 'running[-1]'
}

# glance PAGE START: begins what takes long, and looks at it for some seconds.
glance() {
  local command status=0
  command=$(page_command "$1" "$2") || exit
  timeout 5 bash -c "exec $command" >log 2>&1 || status=$?
  [ $status = 0 ] || [ $status = 124 ] || die "$1: \`$command\` fails with $status"
}

begin ../README.md 'cargo run'
hears OK ../README.md 'redis-cli -p 7001 set'
hears green ../README.md 'redis-cli -p 7002 get'
ok 'README.md'

hears OK start/tour.md 'redis-cli -p 7001'
hears green start/tour.md 'redis-cli -p 7002'
hears 1 start/tour.md 'redis-cli -p 7003'
follow start/tour.md 'quorate put'
hears blue start/tour.md 'quorate get'
hears ready start/tour.md 'quorate status'
hears commands/s start/tour.md 'quorate top'
follow start/tour.md 'quorate bench --node' >bench &
bench=$!
kill_node=$(page_command start/tour.md 'kill -9 PID')
eval "${kill_node/PID/$(awk '$3 == "127.0.0.1:7003" { print $2 }' log)}"
wait_for 'word of the lost node' grep -q 'Start it again' log
wait "$bench" || die "the bench ends with $?"
begin_again=$(sed -n 's/.*Start it again: //p' log)
$begin_again >again 2>&1 &
third=$!
wait_for 'the lost node' redis-cli -p 7003 get colour
hears n1/g1/acceptor start/tour.md 'curl http://127.0.0.1:7101/debug/actors'
hears n1/g1/acceptor start/tour.md 'curl http://127.0.0.1:7101/debug/actors/n1'
hears quorate_ start/tour.md 'curl http://127.0.0.1:7101/metrics'
hears '"reachable":true' start/tour.md 'curl http://127.0.0.1:7101/debug/cluster'
follow start/tour.md 'quorate crash' >/dev/null
follow start/tour.md 'quorate bench --workload' >bench
follow start/tour.md 'quorate check' >verdict
glance start/tour.md 'quorate sim --soak'
kill "$third"
stop
begin start/tour.md 'quorate local --engine raft'
begin start/tour.md 'quorate node --join'
joined=${running[-1]}
hears n4 start/tour.md 'quorate members list'
follow start/tour.md 'quorate shards status' >/dev/null
follow start/tour.md 'quorate members remove 4' >/dev/null
status=0
wait "$joined" || status=$?
[ $status = 71 ] || die "n4 was removed, and ended with $status"
unset 'running[-1]'
ok 'tour.md'

QUORATE_PASSWORD=$(follow operate/users.md 'quorate password')
export QUORATE_PASSWORD REDISCLI_AUTH=$QUORATE_PASSWORD
hears OK operate/users.md 'redis-cli -p 7001 ACL SETUSER'
hears 'user shop on' operate/users.md 'redis-cli -p 7001 ACL LIST'
unset QUORATE_PASSWORD REDISCLI_AUTH
stop
ok 'users.md'

begin start/tour.md 'quorate local --nodes 5 --dir data'
redis-cli -p 7001 set colour green >/dev/null
printf '%s\n' 'set user:7 ada' 'select 2' 'set size 1' | redis-cli -p 7001 >/dev/null
follow operate/backups.md 'quorate backup --out all.backup --dir data' >/dev/null
follow operate/backups.md 'quorate verify all.backup' >/dev/null
follow operate/backups.md 'quorate backup --out - ' 2>/dev/null
hears 'a whole backup' operate/backups.md 'gunzip'
redis-cli -p 7001 -n 2 set size 2 >/dev/null
hears '1 equal' operate/backups.md 'quorate restore all.backup --pattern'
hears '1 created' operate/backups.md 'quorate restore all.backup --key'
hears '1 overwritten' operate/backups.md 'quorate restore all.backup --db'
begin operate/backups.md 'quorate local --port 7300 --dir new'
follow operate/backups.md 'quorate restore all.backup' >/dev/null
[ "$(redis-cli -p 7301 get colour)" = green ] || die 'colour is not restored'
stop
stop
follow operate/backups.md 'quorate verify data/n3/data' >/dev/null
follow operate/backups.md 'quorate recover --from data/n3/data' >/dev/null
follow operate/backups.md 'quorate recover --from data/n3/data --force-new-group' >/dev/null
begin operate/backups.md 'quorate local --nodes 5 --port 7300 --dir saved'
follow operate/backups.md 'quorate restore saved.backup' >/dev/null
[ "$(redis-cli -p 7302 get colour)" = green ] || die 'colour is not recovered'
stop
ok 'backups.md'

begin use/shards.md 'quorate local --groups'
hears g2 use/shards.md 'quorate shards query'
follow use/shards.md 'quorate shards leave g2' >/dev/null
follow use/shards.md 'quorate shards join g2' >/dev/null
follow use/shards.md 'quorate shards rebalance' >/dev/null
stop
ok 'shards.md'

follow operate/encryption.md 'quorate certs' >/dev/null
[ -s certs/n3.key ] || die 'n3 has no certificate'

follow internals/testing.md 'quorate sim --engine raft --seed 7' >/dev/null
glance internals/testing.md 'quorate sim --seeds 500 --faults'
glance internals/testing.md 'quorate sim --groups 3'
cp "$pages/../tests/regressions/a-lost-checkpoint-is-begun-again.json" sim-raft-477-all-converge.json
follow internals/testing.md 'quorate sim --replay' >/dev/null
[ -s all.txt ] || die 'there is no trace'
ok 'encryption.md and testing.md'
