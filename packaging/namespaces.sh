# shellcheck shell=bash
# For scripts that take a BINARY, and need several machines. A machine is a network, an /etc and a disk of its own, in
# namespaces that end with the script. Needs root, or a system that lets others make namespaces.

say_failed() {
  echo "FAILED: $*" >&2
  exit 1
}

# shellcheck source=pages.sh disable=SC1091
. "$(dirname "$(realpath "$0")")/pages.sh"

# Of the process that started all: what is in its directory is in namespaces, and goes with them.
cleanup() {
  local status=$?
  trap - EXIT
  [ -z "$inside" ] || { kill -KILL "$inside" && wait "$inside"; } 2>/dev/null || true
  rmdir "$work"
  exit "$status"
}

case ${2:-outside} in
  outside)
    [ $# = 1 ] || say_failed "usage: $0 BINARY"
    binary=$(realpath -e -- "$1")
    [ -z "${FORMER:-}" ] || FORMER=$(realpath -e -- "$FORMER")
    for command in unshare nsenter setpriv ip redis-cli; do
      command -v $command >/dev/null ||
        say_failed "$command is missing: apt-get install util-linux iproute2 redis-tools"
    done
    work=$(mktemp -d)
    inside=
    trap cleanup EXIT
    trap 'exit 130' INT TERM
    as=()
    [ "$(id -u)" = 0 ] || as=(--map-root-user)
    setpriv --pdeathsig KILL unshare "${as[@]}" --net --mount --pid --ipc --fork --kill-child --mount-proc \
      "$0" "$binary" all "$work" </dev/null &
    inside=$!
    wait "$inside" || exit
    inside=
    exit
    ;;
  machine)
    # $0 BINARY machine DIRECTORY: holds the namespaces of a machine.
    mount --bind "$3/etc" /etc
    mount -t tmpfs tmpfs /var/lib
    mkdir /var/lib/quorate
    mount -t tmpfs disk /var/lib/quorate
    ip link set lo up
    echo up >"$3/up"
    exec sleep infinity
    ;;
esac

# From here on in the namespaces of this run.
work=$3
mount -t tmpfs tmpfs "$work"
mkdir "$work/bin"
touch "$work/bin/quorate" "$work/bin/newest"
mount --bind "${FORMER:-$1}" "$work/bin/quorate"
mount --bind "$1" "$work/bin/newest"
PATH=$work/bin:$PATH
unset "${!QUORATE_@}"
ip link add switch type bridge
ip link set switch up

declare -A machine=() node=()
# shellcheck disable=SC2034 # pages.sh reads them.
password='' net=10.0.0.

# A command that fails without a word of its own ends all too.
explained=
trap 'status=$?; [ "$status" = 0 ] || [ -n "$explained" ] || echo "FAILED, $status: $BASH_COMMAND" >&2' EXIT

die() {
  local log
  explained=yes
  for log in "$work"/*/log; do
    echo "--- the log of machine $(basename "$(dirname "$log")")"
    tail -n 20 "$log"
  done >&2
  say_failed "$@"
}

from=${EPOCHREALTIME/./}
ok() { printf 'ok, %5.1f s: %s\n' "$(((${EPOCHREALTIME/./} - from) / 100000))e-1" "$*"; }

# wait_for WHAT COMMAND...: until the command succeeds, 60 seconds at most.
wait_for() {
  local what=$1 end=$((SECONDS + 60))
  shift
  until "$@" >"$work/last" 2>&1; do
    ((SECONDS < end)) || die "waited 60 s for $what; at last: $(<"$work/last")"
    sleep 0.05
  done
}

# on MACHINE COMMAND: runs a line of shell there, in /etc/quorate if that exists.
on() {
  # shellcheck disable=SC2016
  timeout -k 1 60 nsenter --target "${machine[$1]}" --net --mount \
    bash -c 'cd /etc/quorate 2>/dev/null || cd /; eval "$1"' - "$2"
}

# follow MACHINE PAGE START: does there what the page tells.
follow() {
  local command
  command=$(page_command "$2" "$3") || exit
  on "$1" "$command"
}

# plug MACHINE ADDRESS: gives it this address in place of those that it has.
plug() { on "$1" "ip addr flush dev eth0 && ip addr add $2/24 dev eth0"; }

boot() {
  local here=$work/$1
  mkdir -p "$here/etc"
  unshare --net --mount "$0" "$work/bin/quorate" machine "$here" &
  machine[$1]=$!
  wait_for "machine $1" test -s "$here/up"
  ip link add "port$1" type veth peer name eth0 netns "${machine[$1]}"
  ip link set "port$1" master switch up
  on "$1" 'ip link set eth0 up'
  plug "$1" "10.0.0.$1"
}

ended() { ! kill -0 "${node[$1]}"; }
ready_or_ended() { grep -q ' is ready: ' "$work/$1/log" || ended "$1"; }

# start MACHINE COMMAND: starts a node and waits until it says that it is ready.
start() {
  : >"$work/$1/log"
  nsenter --target "${machine[$1]}" --net --mount bash -c "cd / && exec env $2" >"$work/$1/log" 2>&1 &
  node[$1]=$!
  wait_for "the node of machine $1" ready_or_ended "$1"
  grep -q ' is ready: ' "$work/$1/log" || die "the node of machine $1 did not start"
}

# stop MACHINE...: as systemd does; a node that was asked to stop ends with 0.
stop() {
  local i
  for i; do kill -TERM "${node[$i]}"; done
  for i; do
    wait "${node[$i]}" || die "the node of machine $i ended with $?"
    unset "node[$i]"
  done
}

# joining TOKEN ZONE: the manual's line for joining, for `start`. Its input is a file, so that the node is the process that `start` knows.
joining() {
  local command
  command=$(page_command operate/machines.md 'echo quorate://')
  (umask 077 && echo "$1" >"$work/token")
  command=${command#*| }
  echo "${command/--zone b/--zone $2} <$work/token"
}
