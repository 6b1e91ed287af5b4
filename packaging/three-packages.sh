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

# has COUNT: whether so many members vote and are there.
has() {
  inside env QUORATE_PASSWORD="$password" quorate members list --node 10.0.0.1:7001 --ca /etc/quorate/certs/ca.crt |
    awk -v count="$1" 'NR > 1 { voters += $3 == "voter" && $5 == "yes" } END { exit voters != count }'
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
[ "$1" != -u ] || { user=$2 && shift 2 && exec runuser -u "$user" -- "$@"; }
exec "$@"
SUDO
  chmod +x "$work/$i/usr/bin/sudo"
  cp "$package" "$work/$i/quorate.deb"
  apt install /quorate.deb
done
ok 'three machines have the package'

at=1
wait_for 'the first node' follow operate/packages.md 'quorate put'
password=$(follow operate/packages.md 'quorate password')
follow operate/packages.md 'sudo quorate certs' >/dev/null
follow operate/packages.md 'sudo chown -R'
follow operate/packages.md 'sudo chmod'
sed -i -E "/^listen_debug/! s/127\.0\.0\.1/10.0.0.1/; /^bootstrap/d" "$work/1/etc/quorate/node.toml"
awk '/^ *```toml/ { fence = 1; next } /^ *```/ { fence = 0 } fence { sub(/^   /, ""); print } END { print "" }' \
  "$pages/operate/packages.md" >"$work/tls"
sed -i "0,/^\[\[nodes\]\]/{
  /^\[\[nodes\]\]/{
    e cat $work/tls
  }
}" "$work/1/etc/quorate/node.toml"
inside systemctl restart quorate
wait_for 'the first node with its certificate' has 1
ok 'the first node has a certificate and a password'

awk '/^ *```ini/ { fence = 1; next } /^ *```/ { fence = 0 } fence { sub(/^   /, ""); print }' \
  "$pages/operate/packages.md" >"$work/unit"
for i in 2 3; do
  at=$i
  follow operate/packages.md 'sudo systemctl stop'
  follow operate/packages.md 'sudo find'
  follow operate/packages.md 'sudo install'
  for file in ca.crt "n$i.crt" "n$i.key"; do
    cp "$work/1/etc/quorate/certs/$file" "$work/$i/var/lib/quorate/certs"
  done
  follow operate/packages.md 'sudo chown quorate'
  follow operate/packages.md 'sudo -u quorate' >"$work/joined" 2>&1 &
  joining=$!
  wait_for 'the node to be a member' grep -q 'is a member now' "$work/joined"
  # shellcheck disable=SC2016
  inside bash -c 'for p in /proc/[0-9]*; do read -r name <"$p/comm" && [ "$name" = quorate ] && kill -INT "${p#/proc/}"; done
    true' 2>"$work/gone"
  wait "$joining" || die "the node that has joined ended with $?: $(<"$work/joined")"
  # An editor that types what the page shows where it is to stand.
  cp "$work/unit" "$work/$i/unit"
  printf '#!/bin/sh\nfor file; do :; done\nsed -i "/^### Anything between/r /unit" "$file"\n' >"$work/$i/usr/bin/editor"
  chmod +x "$work/$i/usr/bin/editor"
  # It edits on a terminal only.
  inside env SYSTEMD_EDITOR=/usr/bin/editor \
    script -qec "$(page_command operate/packages.md 'sudo systemctl edit')" /dev/null >"$work/edited" 2>&1 ||
    die "systemctl edit: $(<"$work/edited")"
  inside systemctl start quorate
  at=1
  wait_for "member $i" has "$i"
  ok "machine $i is a member"
done
for i in 1 2 3; do
  value=$(inside env QUORATE_PASSWORD="$password" quorate get colour --node "10.0.0.$i:7001" --ca /etc/quorate/certs/ca.crt)
  [ "$value" = green ] || die "machine $i has lost the data of the first one: $value"
done
ok 'all three have the data'
echo "all done in $SECONDS s"
