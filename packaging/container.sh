#!/usr/bin/env bash
# Follows docs/operate/packages.md to a container: packaging/container.sh BINARY
# Podman has its images, volumes and network in namespaces that end with this process. Its base image is made of the
# same clean Debian as for test.sh, so nothing is fetched. Needs root.
set -euo pipefail

case ${2:-outside} in
  outside)
    [ $# = 1 ] || { echo "usage: $0 BINARY" >&2 && exit 1; }
    for command in podman redis-cli; do
      command -v $command >/dev/null ||
        { echo "$command is missing: apt-get install podman redis-tools" >&2 && exit 1; }
    done
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    unshare --mount --net --pid --ipc --fork --kill-child --mount-proc "$0" "$1" "$work"
    exit
    ;;
esac

binary=$(realpath -e -- "$1")
here=$(dirname "$(realpath "$0")")
work=$2
# shellcheck source=packaging/booted.sh
. "$here/booted.sh"
# shellcheck source=packaging/pages.sh
. "$here/pages.sh"
password=
net=10.0.0.
mount -t cgroup2 cgroup2 /sys/fs/cgroup
ip link set lo up

cat >"$work/storage.conf" <<CONF
[storage]
driver = "vfs"
graphroot = "$work/images"
runroot = "$work/run"
CONF
# Limits that a system within a system may set too.
cat >"$work/containers.conf" <<CONF
[containers]
cgroups = "disabled"
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
[engine]
cgroup_manager = "cgroupfs"
tmp_dir = "$work/podman"
[network]
network_config_dir = "$work/networks"
CONF
export CONTAINERS_STORAGE_CONF=$work/storage.conf CONTAINERS_CONF=$work/containers.conf BUILDAH_ISOLATION=chroot
# Commands of the page are for the root of the project.
mkdir -p "$work/project/target/release"
ln -s "$here" "$work/project/packaging"
ln -s "$binary" "$work/project/target/release/quorate"
cd "$work/project"

# follow PAGE START: does what the page tells, and is heard only when it fails.
follow() {
  local command
  command=$(page_command "$1" "$2") || exit
  timeout -k 5 120 bash -c "$command" 2>"$work/log" || die "$command: $(<"$work/log")"
}

# ask WORD...: a client outside the container.
ask() { REDISCLI_AUTH=$password timeout 5 redis-cli -p 7001 "$@" 2>&1; }
refuses() { [[ $(ask get colour) == *DENIED* ]]; }
answers() { [ "$(ask "${@:2}")" = "$1" ]; }

make_clean
podman import --quiet "$clean" debian:stable-slim >/dev/null
follow operate/packages.md 'mkdir '
follow operate/packages.md 'packaging/debian.sh target/release/quorate target/image' >/dev/null
follow operate/packages.md 'podman build' >/dev/null
ok 'an image is built'
follow operate/packages.md 'podman run' >/dev/null
wait_for 'a node that refuses strangers' refuses
password=$(follow operate/packages.md 'podman exec')
answers OK set colour green || die "with its password a client is answered $(ask get colour)"
ok 'a container serves once it has a password'
podman rm --force --time 10 quorate >/dev/null
follow operate/packages.md 'podman run' >/dev/null
wait_for 'the data in a new container' answers green get colour
ok 'a new container goes on with the volume'
podman rm --force --time 10 quorate >/dev/null

ip link add eth0 type veth peer name port
ip addr add 10.0.0.1/24 dev eth0
ip link set eth0 up
ip link set port up
ip route add default dev eth0
follow operate/packages.md 'podman run -d --name node' >/dev/null
is_founded() { podman logs node 2>&1 | grep -q 'is ready'; }
wait_for 'a cluster' is_founded
follow operate/packages.md 'podman exec node cat' >"$work/founded"
QUORATE_URL=$(head -n 1 "$work/founded")
export QUORATE_URL
"$binary" put colour red >/dev/null
tail -n 1 "$work/founded" | podman run -i --name second --network host -v second:/var/lib/quorate quorate join >/dev/null 2>&1 &
has_colour() { [ "$("$binary" get colour --node 10.0.0.1:7002 2>&1)" = red ]; }
wait_for 'the data in a second container' has_colour
podman restart node >/dev/null
wait_for 'the data after a restart' has_colour
ok 'containers found and join a cluster'
podman rm --force --time 10 node second >/dev/null
echo "all done in $SECONDS s"
