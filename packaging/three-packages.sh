#!/usr/bin/env bash
# Follows docs/operate/packages.md from one node to three machines: packaging/three-packages.sh BINARY
# Three clean Debians with systemd get the package of this binary, and a network of their own. Needs root, as test.sh.
set -euo pipefail

[ $# = 1 ] || [ "${2:-}" = alone ] || { echo "usage: $0 BINARY" >&2 && exit 1; }
[ "${2:-}" = alone ] || exec unshare --net "$0" "$1" alone
binary=$(realpath -e -- "$1")
here=$(dirname "$(realpath "$0")")
# shellcheck source=packaging/booted.sh
. "$here/booted.sh"
# shellcheck source=packaging/pages.sh
. "$here/pages.sh"
work=$(mktemp -d)
password=
net=10.0.0.

cleanup() {
  local status=$?
  trap - EXIT
  [ "$status" = 0 ] || tail -n 20 "$work/joined" >&2 || true
  end_machines "$status"
  rm -rf "$work"
  exit "$status"
}
trap cleanup EXIT
trap 'exit 130' INT TERM

# follow PAGE START: does in /etc/quorate what the page tells.
follow() {
  local command
  command=$(page_command "$1" "$2") || exit
  inside bash -c "cd /etc/quorate && $command"
}

ip link add switch type bridge
ip link set switch up
package=$("$here/debian.sh" "$binary" "$work")
for i in 1 2 3; do
  boot "$i"
  ip link add "port$i" type veth peer name eth0 netns "${init[$i]}"
  ip link set "port$i" master switch up
  nsenter --target "${init[$i]}" --net ip link set eth0 up
  nsenter --target "${init[$i]}" --net ip addr add "10.0.0.$i/24" dev eth0
  # The user may be root already.
  cat >"$work/$i/usr/bin/sudo" <<'SUDO'
#!/bin/sh
exec "$@"
SUDO
  chmod +x "$work/$i/usr/bin/sudo"
  cp "$package" "$work/$i/quorate.deb"
  apt install /quorate.deb
done
ok 'three machines have the package'

at=1
wait_for 'the first node' follow operate/packages.md 'quorate put'
follow operate/packages.md 'sudo quorate init' >"$work/joined"
token=$(awk '$6 == "join" { print $2 }' "$work/joined")
url=$(sed -n 's/^ *export QUORATE_URL=//p' "$work/joined")
ok 'the first node has a certificate and a password'

join=$(page_command operate/packages.md 'echo quorate://')
join=${join/quorate:\/\/.../$token}
at=2
wait_for 'the second store' inside quorate put colour red
if inside bash -c "$join" 2>"$work/joined" || [ "$(inside quorate get colour)" != red ]; then die 'joining deletes keys'; fi
inside quorate delete colour >/dev/null
for i in 2 3; do
  at=$i
  inside bash -c "$join" >"$work/joined" 2>&1 || die "machine $i does not join"
  inside quorate doctor >"$work/joined" || die "something is wrong on machine $i"
  ok "machine $i is a member"
done
for i in 1 2 3; do
  value=$(inside env QUORATE_URL="$url" quorate get colour --node "10.0.0.$i:7001")
  [ "$value" = green ] || die "machine $i has lost the data of the first one: $value"
done
ok 'all three have the data'

at=1
inside systemctl stop quorate
inside find /var/lib/quorate -mindepth 1 -delete
inside systemctl start quorate
wait_for 'the first node to rejoin' inside env QUORATE_URL="$url" quorate may-stop n2
ok 'the first machine founds nothing on an empty disk, and gets the data back'
echo "all done in $SECONDS s"
