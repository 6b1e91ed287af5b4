#!/usr/bin/env bash
# Follows the manual from `init` to a backup, and looks for secrets where others could see them: packaging/secrets.sh BINARY
# These are all traffic between the machines, the arguments of all processes, the logs, the debug ports and the files.
set -euo pipefail
export LC_ALL=C

# shellcheck source=namespaces.sh
. "$(dirname "$(realpath "$0")")/namespaces.sh"

desk=9
home=/var/lib/quorate/quorate-node
url=''

at_desk() { on "$desk" "cd /var/lib/quorate && export QUORATE_URL=$url && $1"; }
# refused WORDS COMMAND: the command fails at the desk, and says that.
refused() {
  local answer
  if answer=$(on "$desk" "$2" 2>&1) || [[ $answer != *"$1"* ]]; then die "$2: $answer"; fi
}
password_of() { cut -d @ -f 1 <<<"$1" | cut -d : -f 3; }

python3 -c 'import socket, sys
wire = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
wire.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 24)
with open(sys.argv[1], "wb", buffering=0) as out:
    while True:
        out.write(wire.recv(1 << 17))' "$work/traffic" &
wait_for 'the recorder' test -e "$work/traffic"

boot "$desk"
boot 1
start 1 "-C /var/lib/quorate $(page_command operate/machines.md 'quorate init')"
url=$(on 1 "cat $home/url")
token=$(on 1 "cat $home/token")
password=$(password_of "$url")
boot 2
start 2 "-C /var/lib/quorate $(joining "$token" b)"
# The line of the last release has the token as an argument.
boot 3
start 3 "-C /var/lib/quorate quorate join $token --zone c"
for i in 2 3; do wait_for "node $i to be a member" grep -q 'is a member now' "$work/$i/log"; done
on 1 "cat $home/certs/ca.crt" | on "$desk" 'mkdir /var/lib/quorate/certs && cat >/var/lib/quorate/certs/ca.crt'

at_desk 'echo the-secret-value | quorate put colour - && quorate put the-secret-key 1' >/dev/null
later=$(at_desk "$(page_command operate/machines.md 'quorate token create')")
for command in status doctor backup may-stop; do
  wait_for "quorate $command" at_desk "$(page_command operate/machines.md "quorate $command")"
done
at_desk 'quorate export && quorate trace --seconds 1 --out recorded && quorate members list' >/dev/null 2>&1
[ "$(at_desk "REDISCLI_AUTH=$password $(page_command operate/encryption.md 'redis-cli --tls')")" = the-secret-value ] ||
  die 'redis-cli is not served'
stop 2
start 2 "-C /var/lib/quorate $(page_command operate/machines.md 'quorate start')"
ok 'the manual is followed from init to a backup'

refused unencrypted "QUORATE_PASSWORD=$password quorate get colour --node 10.0.0.1:7001"
refused unencrypted "QUORATE_ALLOW_PLAINTEXT=false QUORATE_PASSWORD=$password quorate backup --out /var/lib/quorate/plain --node 10.0.0.1:7001"
refused unencrypted 'echo the-secret-password | quorate password - --node 10.0.0.1:7001'
refused 'encrypted connections only' 'quorate get told-in-plaintext --node 10.0.0.1:7001'
for check in healthz=200 metrics=400; do
  status=$(on "$desk" "curl -s -o /dev/null -w '%{http_code}' http://10.0.0.1:7001/${check%=*}") || true
  [ "$status" = "${check#*=}" ] || die "only health checks may use plaintext: $check, not $status"
done
ok 'nothing but a health check works without TLS'

printf '%s\n' "$password" "$(password_of "$token")" "$(password_of "$later")" the-secret- \
  "$(printf 'default:%s' "$password" | base64 -w 0)" "$(on 1 "sed -n 2p $home/certs/ca.key")" >"$work/secrets"
[ "$(grep -c '.\{8\}' "$work/secrets")" = 6 ] || die 'a secret is unknown'
# has_none WHAT: its input has no secret.
has_none() { ! grep -aoFf "$work/secrets" >"$work/found" || die "$1: $(sort -u "$work/found")"; }

wait_for 'the recorder to have the last request' grep -aq 'GET /metrics' "$work/traffic"
grep -aq told-in-plaintext "$work/traffic" || die 'the recorder misses plaintext'
has_none 'the traffic' <"$work/traffic"
ok "$(wc -c <"$work/traffic") bytes of traffic have no secret"

has_none 'the arguments' < <(cat /proc/[0-9]*/cmdline 2>/dev/null)
has_none 'the logs' < <(cat "$work"/[123]/log)
for i in 1 2 3 "$desk"; do
  has_none "the files that all users of machine $i can read" < <(on "$i" 'find /var/lib/quorate -type f -perm /044 -exec cat {} +')
done
on "$desk" 'cd /var/lib/quorate && ! find all.backup dump.rdb recorded -perm /077 | grep .' || die 'others can read a copy of the data'
for route in debug/backup debug/actors debug/v1/trace debug/placement debug/cluster; do
  for port in 7001 7101; do
    [ "$(on 1 "curl -s -o /dev/null -m 5 -w '%{http_code}' http://127.0.0.1:$port/$route")" = 401 ] || die "$route is open on $port"
  done
done
[[ $(on 1 'redis-cli -p 7001 get colour') == NOAUTH* ]] || die 'a local user is served'
ok 'arguments, logs, files and ports show other users no secret'

# As in a cluster of an earlier version.
stop 3
on 3 "sed -i 's/^clients = .*/clients = \"prefer\"/' $home/node.toml"
start 3 '-C /var/lib/quorate quorate start'
wait_for 'a client in plaintext' on "$desk" "QUORATE_PASSWORD=$password quorate get colour --node 10.0.0.3:7001 --allow-plaintext"
refused 'to n3 in plaintext; these have used it: 10.0.0.9' "QUORATE_URL=$url quorate doctor"
ok 'the doctor fails, and names the clients that use plaintext'
# Follows cures::REQUIRE_TLS.
stop 3
on 3 "sed -i 's/^clients = .*/clients = \"remote\"/' $home/node.toml"
start 3 '-C /var/lib/quorate quorate start'
wait_for 'the doctor to be content' at_desk 'quorate doctor'
ok 'its advice ends the finding'
stop 1 2 3
