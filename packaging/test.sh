#!/usr/bin/env bash
# Builds the Debian package of a quorate and tries it on a clean Debian: packaging/test.sh BINARY
# Needs root, since it boots systemd in namespaces of its own. The first run makes the clean Debian, with
# mmdebstrap, and keeps it in CACHE (~/.cache/quorate); remove it there to have it made anew.
set -euo pipefail

[ $# = 1 ] || { echo "usage: $0 BINARY" >&2 && exit 1; }
binary=$(realpath -e -- "$1")
here=$(dirname "$(realpath "$0")")
# shellcheck source=packaging/booted.sh
. "$here/booted.sh"
work=$(mktemp -d)
tree=$work/one

cleanup() {
  local status=$?
  trap - EXIT
  end_machines "$status"
  rm -rf "$work"
  exit "$status"
}
trap cleanup EXIT
trap 'exit 130' INT TERM

# talk WORD...: sends a command to the node and prints the answer.
talk() {
  local word line
  exec 3<>/dev/tcp/127.0.0.1/7001 || return
  printf '*%d\r\n' $# >&3
  for word; do printf '$%d\r\n%s\r\n' ${#word} "$word" >&3; done
  read -r -u 3 line || return
  # A value follows its length.
  case $line in \$[0-9]*) read -r -u 3 line ;; esac
  echo "${line%$'\r'}"
}

# redis WORD...: the same from here, in the network of the machine.
redis() {
  timeout -k 1 5 nsenter --target "${init[one]}" --net bash -c "$(declare -f talk); talk \"\$@\"" - "$@"
}

# answers TEXT WORD...: whether that is the answer to a command.
answers() {
  local text=$1
  shift
  [ "$(redis "$@")" = "$text" ]
}

# What is in the tree, and all that /etc says. Logs, caches and the states of apt, dpkg and systemd
# change whatever is installed.
contents() {
  (
    cd "$tree"
    find . \( -path ./tmp -o -path ./var/tmp -o -path ./var/log -o -path ./var/cache \
      -o -path ./var/lib/apt -o -path ./var/lib/systemd/catalog \) -prune -o -print |
      grep -vE '^\./var/lib/dpkg/[a-z]+-old$'
    # Those with a dash are the former ones.
    find etc -type f ! -name '*-' -exec sha256sum {} +
  ) | sort
}

package=$("$here/debian.sh" "$binary" "$work")
ok "$(basename "$package") is built, $(($(stat -c %s "$package") / 1024)) KiB"

boot one
ok "a clean $release runs systemd"
contents >"$work/before"

cp "$package" "$tree/quorate.deb"
apt install /quorate.deb
for file in usr/bin/quorate etc/quorate/node.toml usr/lib/systemd/system/quorate.service \
  usr/share/man/man1/quorate{,-node}.1.gz usr/share/bash-completion/completions/quorate \
  usr/share/zsh/vendor-completions/_quorate usr/share/fish/vendor_completions.d/quorate.fish \
  usr/share/doc/quorate/{copyright,changelog.gz,reference/configuration.md,operate/packages.md} \
  usr/share/quorate/monitoring/{alerts.yml,grafana.json}; do
  [ -s "$tree/$file" ] || die "/$file is missing"
done
[ "$(inside quorate --version)" = "$("$binary" --version)" ] || die "quorate --version says something else"
ok "apt installs it, all files are there, and the program runs"

said=$(inside systemd-analyze verify --man=no quorate.service 2>&1) || die "systemd-analyze verify: $said"
[ -z "$said" ] || die "systemd-analyze verify: $said"
[ "$(inside systemctl is-enabled quorate.service)" = enabled ] || die "the service is not enabled"
wait_for "the node to serve" answers +OK set colour green
[ "$(inside stat -c %U "/proc/$(unit MainPID)")" = quorate ] || die "the node is not the user quorate"
unit_is NRestarts 0 || die "the node was started more than once"
ok "the unit is valid, and its node serves as the user quorate"

pid=$(unit MainPID)
inside systemctl reload quorate.service
answers green get colour || die "the key is not there after a reload"
unit_is MainPID "$pid" || die "a reload has ended the node"
ok "a reload does not end the node"

inside systemctl stop quorate.service
# Code 1: it has exited, and no signal has ended it.
[ "$(unit Result) $(unit ExecMainCode) $(unit ExecMainStatus)" = "success 1 0" ] ||
  die "SIGTERM: $(unit Result), exit code $(unit ExecMainStatus)"
inside systemctl start quorate.service
wait_for "the key after a restart" answers green get colour
ok "SIGTERM ends the node with exit code 0, and the key is there after the next start"

inside systemctl stop quorate.service
inside mount -t tmpfs tmpfs /var/lib/quorate
inside systemctl start quorate.service
wait_for "exit code 1 on an empty disk" unit_is ExecMainStatus 1
inside systemctl stop quorate.service
inside umount /var/lib/quorate
ok "an empty disk in place of the data founds no new store"

echo 'no_such_key = 1' >"$work/wrong"
cat "$tree/etc/quorate/node.toml" >>"$work/wrong"
cp "$tree/etc/quorate/node.toml" "$work/right"
cat "$work/wrong" >"$tree/etc/quorate/node.toml"
inside systemctl start quorate.service
wait_for "the service to fail" unit_is ActiveState failed
[ "$(unit ExecMainStatus) $(unit NRestarts)" = "2 0" ] ||
  die "a wrong configuration: exit code $(unit ExecMainStatus), started again $(unit NRestarts) times"
ok "a node with a wrong configuration is not started again"

# What the user has written has to outlive an upgrade, which runs the same scripts as this.
{ cat "$work/right" && echo '# mine'; } >"$tree/etc/quorate/node.toml"
apt install --reinstall /quorate.deb
wait_for "the key after an upgrade" answers green get colour
grep -q '^# mine$' "$tree/etc/quorate/node.toml" || die "an upgrade has replaced node.toml"
ok "an upgrade starts the node again, with its data and its configuration"

apt remove quorate
grep -q 'the data stays in /var/lib/quorate' "$work/apt.log" || die "nothing says where the data is"
! redis ping >/dev/null 2>&1 || die "the node runs after its removal"
apt install /quorate.deb
wait_for "the key after a removal and an installation" answers green get colour
inside systemctl --quiet disable --now quorate
apt remove quorate
apt install /quorate.deb
! inside systemctl --quiet is-enabled quorate || die "a removal has enabled the service again"
ok "after a removal, the next installation leaves the service enabled or disabled"
apt purge quorate
apt install /quorate.deb
wait_for "the key after a purge and an installation" answers green get colour
ok "after a purge, the next installation takes the data over"

apt purge quorate
rm "$tree/quorate.deb"
contents >"$work/after"
grep -q '^\./var/lib/quorate/.' "$work/after" || die "the data is gone"
left=$(diff "$work/before" "$work/after" | grep '^[<>]' | grep -vE '^> \./var/lib/quorate(/|$)' || true)
[ -z "$left" ] || die "not as it was before the package (> new, < gone):"$'\n'"$left"
ok "removal and purge leave the data, and nothing else"
echo "all done in $SECONDS s"
