#!/usr/bin/env bash
# Sets up three machines by hand, as the manual says: packaging/three-machines.sh BINARY
# FORMER=BINARY: begins with this older version, and upgrades node after node.
set -euo pipefail
export LC_ALL=C

# shellcheck source=packaging/namespaces.sh
. "$(dirname "$(realpath "$0")")/namespaces.sh"

# give MACHINE NUMBER: copies the certificate of a node there.
give() {
  mkdir -p "$work/$1/etc/quorate"
  cp "$work/1/etc/quorate/certs/"{ca.crt,"n$2.crt","n$2.key"} "$work/$1/etc/quorate"
}

members() { follow 1 operate/by-hand.md 'QUORATE_PASSWORD=... quorate members list'; }

# well NODES: whether the members are these, and all is well as docs/operate/by-hand.md says.
well() {
  members | tee "$work/members" | awk -v nodes="$1" '
    NR > 1 { seen[$2]; if ($3 != "voter" || $5 != "yes" || $7 !~ /^[0-9][0-9]?$/) bad = 1 }
    END {
      count = split(nodes, expected, " ")
      for (i in expected) if (!(expected[i] in seen)) bad = 1
      exit bad || length(seen) != count
    }' || { cat "$work/members"; false; }
}

# abreast NODES: the same, and none is behind.
abreast() { well "$1" && awk 'NR > 1 && $7 != 0 { exit 1 }' "$work/members"; }

start_command=$(page_command operate/by-hand.md 'quorate node --config')

# found: makes a cluster of the first three machines, which has no password yet.
found() {
  local i adapt
  follow 1 operate/by-hand.md 'mkdir /etc/quorate'
  follow 1 operate/by-hand.md 'quorate certs' >/dev/null
  awk '/^ *```toml/ { fence = 1; next } /^ *```/ { fence = 0 } fence { sub(/^   /, ""); print }' \
    "$pages/operate/by-hand.md" >"$work/1/etc/quorate/node.toml"
  for i in 1 2 3; do give "$i" "$i"; done
  adapt=$(page_command operate/by-hand.md "sed -i '2s")
  for i in 2 3; do
    cp "$work/1/etc/quorate/node.toml" "$work/$i/etc/quorate"
    # The page has it for the second machine.
    on "$i" "$(sed "s/2/$i/2; s/n2/n$i/" <<<"$adapt")"
  done
  for i in 1 2 3; do start "$i" "$start_command"; done
}

# refused TEXT COMMAND: whether a stranger's command fails and says this, and nothing of the data.
refused() {
  local answer
  # The certificate of the authority is no secret.
  cp "$work/1/etc/quorate/ca.crt" "$work/public.crt"
  if answer=$(on 5 "${2/:7001/:7001 --ca $work/public.crt}" 2>&1) || [[ $answer != *"$1"* || $answer == *green* ]]; then
    echo "$2 answers: $answer"
    return 1
  fi
}

# stranger_node TEXT: starts the node of a stranger, which each node of the cluster has to refuse with this.
stranger_node() {
  local i text=$1
  on 5 'rm -rf /var/lib/quorate/*'
  start 5 "$start_command"
  for i in 1 2 3; do wait_for "the refusal by n$i" grep -q "no link to n$i at .*$text" "$work/5/log"; done
  stop 5
}

# protect: gives the cluster a password, and ends its foundation.
protect() {
  local i
  password=$(follow 1 operate/by-hand.md 'quorate password')
  for i in 1 2 3; do
    follow "$i" operate/by-hand.md "sed -i '/^bootstrap"
    wait_for "the password at n$i" refused NOAUTH "quorate get colour --node 10.0.0.$i:7001"
  done
  wait_for 'three members' well 'n1 n2 n3'
}

# append: appends numbers to a key until it is killed, and notes which are acknowledged. Asks the next node when
# one fails, and never sends a number twice.
append() {
  # shellcheck disable=SC2016
  exec nsenter --target "${machine[1]}" --net --mount env QUORATE_PASSWORD="$password" bash -c '
    node=1
    for ((i = 1; ; i++)); do
      if quorate append log "$i " --node "10.0.0.$node:7001" --ca /etc/quorate/ca.crt; then
        echo "$i" >>"$1/acknowledged"
      else
        node=$((node % 3 + 1))
      fi
    done' - "$work" >"$work/append" 2>&1
}

# load: sixteen clients that record a history.
load() {
  exec nsenter --target "${machine[1]}" --net --mount env QUORATE_PASSWORD="$password" \
    quorate bench --workload mixed --keys 200 --seconds 600 --history "$work/seen.jsonl" \
    --node 10.0.0.1:7001,10.0.0.2:7001,10.0.0.3:7001 --ca /etc/quorate/ca.crt >"$work/bench" 2>&1
}

# more_than COUNT FILE: whether it has more lines.
more_than() { [ "$(wc -l <"$2")" -gt "$1" ]; }

# ask KEY: its value, from the second machine's node.
ask() { on 1 "QUORATE_PASSWORD=$password quorate get $1 --node ${net}2:7001 --ca /etc/quorate/ca.crt"; }

# all_there: whether every acknowledged write is there, once.
all_there() {
  [ "$(ask colour)" = green ] || die 'colour is not green'
  ask log | tr ' ' '\n' | sed '/^$/d' | sort >"$work/stored"
  [ -z "$(uniq -d "$work/stored")" ] || die "there twice: $(uniq -d "$work/stored")"
  sort "$work/acknowledged" | comm -23 - "$work/stored" >"$work/lost"
  [ ! -s "$work/lost" ] || die "acknowledged and lost: $(<"$work/lost")"
}

# new_disk MACHINE...: puts an empty disk in place of the one with the data.
new_disk() {
  local i
  for i; do on "$i" 'umount /var/lib/quorate && mount -t tmpfs disk /var/lib/quorate'; done
}

# begin_anew BACKUP: founds another cluster on these machines, and restores a backup there.
begin_anew() {
  local i
  for i in 1 2 3; do
    rm -r "$work/$i/etc/quorate"
    plug "$i" "10.0.0.$i"
  done
  found
  protect
  mv "$work/$1" "$work/1/etc/quorate/all.backup"
  follow 1 operate/backups.md 'QUORATE_PASSWORD=... quorate restore' >/dev/null
  all_there
}

for i in 1 2 3 5; do boot "$i"; done
found
on 1 'quorate put colour green' >/dev/null
for i in 1 2 3; do
  refused 'DENIED this cluster has no password yet' "quorate get colour --node 10.0.0.$i:7001" || die "n$i serves all"
done
ok 'without a password other machines are refused'
protect
ok 'a protected cluster of three machines serves'
[ "$(on 1 "REDISCLI_AUTH=$password $(page_command operate/encryption.md 'redis-cli --tls')")" = green ] ||
  die 'redis-cli is not served'
[ "$(on 1 "QUORATE_PASSWORD=$password $(page_command operate/encryption.md 'quorate get colour')")" = green ] ||
  die 'a client that encrypts is not served'
ok 'clients encrypt'

for i in 1 2 3; do
  refused NOAUTH "quorate put colour red --node 10.0.0.$i:7001" || die "n$i serves without a password"
  refused NOAUTH "quorate members remove 3 --node 10.0.0.$i:7001" || die "n$i obeys without a password"
  refused WRONGPASS "QUORATE_PASSWORD=guess quorate get colour --node 10.0.0.$i:7001" || die "n$i takes any password"
done
ok "the clients' ports refuse a stranger"
for i in 1 2 3; do
  refused 'Connection refused' "quorate backup --out stolen --wait-ms 0 --debug http://10.0.0.$i:7101" ||
    die "n$i shows its debug endpoints"
done
ok 'the debug ports are closed for a stranger'
mkdir -p "$work/5/etc/quorate"
on 5 'quorate certs 4=10.0.0.5 && cp certs/n4.* .' >/dev/null
# He trusts the cluster. It does not trust his authority.
cat "$work/1/etc/quorate/ca.crt" "$work/5/etc/quorate/certs/ca.crt" >"$work/5/etc/quorate/ca.crt"
{
  sed '2s/1/4/; s/n1\./n4./' "$work/1/etc/quorate/node.toml"
  printf '[[nodes]]\nnode = 4\npeer = "10.0.0.5:7201"\nresp = "10.0.0.5:7001"\n'
} >"$work/5/etc/quorate/node.toml"
stranger_node 'fatal alert: UnknownCA'
sed -i '/^\[tls\]/,/^$/d; s/^protected_mode.*/protected_mode = false/' "$work/5/etc/quorate/node.toml"
stranger_node 'takes encrypted links only'
well 'n1 n2 n3' || die 'a stranger has changed the members'
ok "the nodes' ports refuse a stranger"

upgrade="mount --bind $work/bin/newest $work/bin/quorate"
touch "$work/acknowledged" "$work/seen.jsonl"
append &
appending=$!
load &
loading=$!
for i in 1 2 3 end; do
  appended=$(wc -l <"$work/acknowledged") seen=$(wc -l <"$work/seen.jsonl")
  wait_for 'appends' more_than $((appended + 5)) "$work/acknowledged"
  wait_for 'the load' more_than $((seen + 500)) "$work/seen.jsonl"
  [ "$i" != end ] || break
  stop "$i"
  on "$i" "$upgrade"
  start "$i" "$start_command"
  wait_for "n$i to catch up" well 'n1 n2 n3'
done
kill "$appending" "$loading"
wait "$appending" "$loading" || true
$upgrade
on 5 "$upgrade"
# A history may end early, but not within a line.
[ -z "$(tail -c 1 "$work/seen.jsonl")" ] || sed -i '$d' "$work/seen.jsonl"
verdict=$(quorate check "$work/seen.jsonl") || die "clients saw what cannot be: $verdict"
all_there
ok "node after node was ${FORMER:+upgraded and }restarted under load: $(wc -l <"$work/acknowledged") appends are there; $verdict"

stop 3
new_disk 3
sed -i '1i debug_token = "open"
  s/^listen_debug.*/listen_debug = "0.0.0.0:7101"/' "$work/3/etc/quorate/node.toml"
start 3 "$start_command"
wait_for 'n3 to be taken in' well 'n1 n2 n3.1'
all_there
ok 'a node whose disk was lost is a member again'
backup='quorate backup --out stolen --wait-ms 0 --debug http://10.0.0.3:7101 --allow-plaintext'
refused 'answered 401' "$backup" || die 'n3 shows its debug endpoints'
refused 'answered 401' "QUORATE_TOKEN=guess $backup" || die 'n3 takes any token'
on 5 "QUORATE_TOKEN=open $backup" >/dev/null
ok 'a debug port that is open wants its token'

boot 4
mkdir -p "$work/4/etc/quorate"
cp "$work/1/etc/quorate/ca.crt" "$work/4/etc/quorate"
join=$(page_command operate/by-hand.md 'QUORATE_PASSWORD=... quorate node --join')
if answer=$(on 4 "$join" 2>&1) || [[ $answer != *'this is its node 4'* ]]; then
  die "a node without a certificate is not told to get one: $answer"
fi
follow 1 operate/by-hand.md 'quorate certs 4=' >/dev/null
give 4 4
start 4 "$join"
wait_for 'the fourth member' well 'n1 n2 n3.1 n4.1'
stop 4
joined_command=$(page_command operate/by-hand.md 'quorate node --config /var')
start 4 "$joined_command"
wait_for 'the fourth member to come back' well 'n1 n2 n3.1 n4.1'
ok 'a fourth machine has joined'

stop 1 2 3 4
net=10.7.0.
for i in 1 2 3 4; do
  plug "$i" "$net$i"
  file=$work/$i/etc/quorate/node.toml
  if [ "$i" = 4 ]; then
    on 4 "sed -i 's/10\.0\.0\./$net/' /var/lib/quorate/node.toml"
  else
    sed -i "s/10\.0\.0\./$net/" "$file"
    printf '\n[[nodes]]\nnode = 4\npeer = "10.7.0.4:7201"\nresp = "10.7.0.4:7001"\njoined = true\n' >>"$file"
  fi
done
on 1 "$(page_command operate/by-hand.md 'quorate certs') 4=${net}4" >/dev/null
for i in 1 2 3 4; do give "$i" "$i"; done
for i in 1 2 3; do start "$i" "$start_command"; done
start 4 "$joined_command"
wait_for 'a majority at the new addresses' ask colour
follow 1 operate/by-hand.md 'QUORATE_PASSWORD=... quorate members replace' >/dev/null
wait_for 'all at the new addresses' well 'n1 n2 n3.1 n4.1'
grep -q ' 10.7.0.4:7201  *10.7.0.4:7001 ' "$work/members" || die "n4 is still elsewhere: $(<"$work/members")"
all_there
ok 'all addresses have changed'

remove=$(page_command operate/members.md 'quorate members remove 4')
on 1 "QUORATE_PASSWORD=$password $remove" >/dev/null
wait_for 'n4 to end' ended 4
wait "${node[4]}" && status=0 || status=$?
[ "$status" = 71 ] || die "n4 was removed, and ended with $status"
wait_for 'three members' well 'n1 n2 n3.1'
ok 'the fourth machine has left'

follow 1 operate/backups.md 'quorate backup --out all.backup --debug' >/dev/null
follow 1 operate/backups.md 'quorate verify all.backup' >/dev/null
mv "$work/1/etc/quorate/all.backup" "$work"
former=$password
stop 1 2 3
new_disk 1 2 3
net=10.0.0.
begin_anew all.backup
refused WRONGPASS "QUORATE_PASSWORD=$former quorate get colour --node 10.0.0.1:7001" || die 'the former password holds'
ok 'a backup is restored in a new cluster'

wait_for 'the last disk to have everything' abreast 'n1 n2 n3'
stop 1 2 3
new_disk 1 2
recover=$(page_command operate/backups.md 'quorate recover --from data/n3/data --force-new-group')
answer=$(on 3 "${recover//data\/n3\/data//var/lib/quorate}" 2>&1) || die "nothing is recovered: $answer"
mv "$work/3/etc/quorate/saved.backup" "$work"
new_disk 3
begin_anew saved.backup
ok 'what the last disk has is restored in a new cluster'
stop 1 2 3
