#!/usr/bin/env bash
# Follows docs/operate/kubernetes.md under load: packaging/kubernetes/test.sh BINARY
# The API server, the controllers and the scheduler are real. They run in namespaces that end with this process, and
# kubelet.py runs the pods. Needs root, Debian's etcd-server, and conda-forge's kubernetes-server, -client and -helm.
set -euo pipefail
export LC_ALL=C
here=$(dirname "$(realpath "$0")")

die() {
  echo "FAILED: $*" >&2
  [ -z "${work:-}" ] || tail -n 12 "$work"/quorate-*.log "$work/kubelet.log" >&2
  exit 1
}

if [ $# = 1 ]; then
  for command in etcd kube-apiserver kube-controller-manager kube-scheduler kubectl helm openssl curl python3 ip; do
    command -v $command >/dev/null || die "$command is missing"
  done
  folder=$(mktemp -d)
  trap 'rm -rf "$folder"' EXIT
  unshare --net --mount --pid --ipc --fork --kill-child --mount-proc "$0" "$(realpath -e -- "$1")" "$folder"
  exit
fi
[ $# = 2 ] || die "usage: $0 BINARY"
work=$2
# shellcheck disable=SC2034 # pages.sh reads them.
password='' net=10.0.0.
# shellcheck source=../pages.sh disable=SC1091
. "$here/../pages.sh"

ok() { echo "ok, $SECONDS s: $*"; }

# wait_for WHAT COMMAND...: until the command succeeds, three minutes at most.
wait_for() {
  local end=$((SECONDS + 180))
  until "${@:2}" >"$work/last" 2>&1; do
    ((SECONDS < end)) || die "waited for $1; at last: $(<"$work/last")"
    sleep 1
  done
}

# follow PAGE START: does what the page tells.
follow() {
  local command
  command=$(page_command "$1" "$2") || exit
  timeout 300 bash -c "$command" >"$work/last" 2>&1 || die "$command: $(<"$work/last")"
}

start_control_plane() {
  local common=(--kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0)
  openssl genrsa -out accounts.key 2048 2>/dev/null
  echo 'admin,admin,1,system:masters' >tokens.csv
  etcd --data-dir etcd >etcd.log 2>&1 &
  kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir "$work/api" --advertise-address 10.0.0.1 \
    --token-auth-file tokens.csv --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/24 \
    --service-account-issuer test --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
    --disable-admission-plugins TaintNodesByCondition >api.log 2>&1 &
  cat >"$KUBECONFIG" <<END
apiVersion: v1
kind: Config
clusters: [{ name: test, cluster: { server: "https://10.0.0.1:6443", certificate-authority: $work/api/apiserver.crt } }]
users: [{ name: admin, user: { token: admin } }]
contexts: [{ name: test, context: { cluster: test, user: admin } }]
current-context: test
END
  chmod 600 "$KUBECONFIG"
  wait_for 'the API server' kubectl get --raw /readyz
  # No kubelet renews the machines' leases.
  kube-controller-manager "${common[@]}" --root-ca-file api/apiserver.crt --service-account-private-key-file accounts.key \
    --controllers '*,-node-lifecycle-controller' >controllers.log 2>&1 &
  kube-scheduler "${common[@]}" >scheduler.log 2>&1 &
  kubectl proxy >proxy.log 2>&1 &
  wait_for 'the proxy' curl -fs http://127.0.0.1:8001/readyz
  "$here/kubelet.py" "$work" >kubelet.log 2>&1 &
  for kind in ServiceMonitor PrometheusRule; do
    kubectl apply -f - >/dev/null <<END
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: { name: ${kind,,}s.monitoring.coreos.com }
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: { kind: $kind, plural: ${kind,,}s }
  versions:
    - { name: v1, served: true, storage: true, schema: { openAPIV3Schema: { type: object, x-kubernetes-preserve-unknown-fields: true } } }
END
  done
}

# in_cluster COMMAND...: with the names of the cluster's DNS.
# shellcheck disable=SC2016
in_cluster() { unshare --mount sh -c 'mount --bind "$0/etc" /etc && exec "$@"' "$work" "$@"; }
# No proxy maps the Service's port to that of the pods.
ask() { in_cluster quorate "$@" --node quorate.default.svc:7001; }
field() { python3 -c 'import json, sys; it = json.load(sys.stdin); print(eval(sys.argv[1], {"it": it}))' "$1"; }
secret() { kubectl get secret quorate -o "go-template={{ index .data \"$1\" | base64decode }}"; }

log_in() {
  secret ca.crt >ca.pem
  QUORATE_PASSWORD=$(secret password)
  export QUORATE_PASSWORD QUORATE_CA=$work/ca.pem
}

# is_whole COUNT: whether so many pods are ready and up to date, and their nodes are the members.
is_whole() {
  [ "$(kubectl get pods -o json | field 'sum("deletionTimestamp" not in pod["metadata"] for pod in it["items"]), len(it["items"])')" = "($1, $1)" ] &&
    kubectl rollout status statefulset/quorate --watch=false | grep -q complete &&
    [ "$(ask status --json | field '[node.get("ready") for node in it["nodes"]].count(True), len(it["nodes"])')" = "($1, $1)" ] &&
    ask may-stop
}

# Appends numbers to sixteen keys, and notes which are acknowledged. It never sends a number twice.
append() {
  for ((i = 1; ; i++)); do
    if ask append "log$((i % 16))" "$i " >/dev/null 2>>append.log; then echo "$i" >>acknowledged; fi
    sleep 0.1
  done
}

more_than() { [ "$(wc -l <acknowledged)" -gt "$1" ]; }
goes_on() { wait_for 'writes' more_than $(($(wc -l <acknowledged) + 10)); }

# check COUNT TEXT: waits for so many nodes, and checks that every acknowledged write is there, once.
check() {
  wait_for "$1 nodes" is_whole "$1"
  goes_on
  sort acknowledged >expected
  for key in log{0..15}; do ask get "$key" || true; done | tr ' ' '\n' | sed '/^$/d' | sort >stored
  [ -z "$(uniq -d stored)" ] || die "there twice: $(uniq -d stored)"
  [ -z "$(comm -23 expected stored)" ] || die "acknowledged and lost: $(comm -23 expected stored)"
  [ "$(ask backup --out - --json 2>&1 >/dev/null | field 'it["keys"]')" = 20016 ] || die 'keys are missing'
  ok "$2: $(wc -l <expected) appends are there, and $(wc -l <append.log) have failed"
}

cd "$work"
chmod 755 .
mkdir -p bin etc/quorate/certs down
cp "$1" bin/quorate
ln -s "$here/.." packaging
echo 'hosts: files' >etc/nsswitch.conf
echo 'multi on' >etc/host.conf
touch acknowledged append.log
unset "${!QUORATE_@}" http_proxy https_proxy HTTP_PROXY HTTPS_PROXY
export PATH=$work/bin:$PATH KUBECONFIG=$work/kubeconfig HOME=$work
ip link set lo up
ip link add switch address 02:00:00:00:00:01 type bridge
ip addr add 10.0.0.1/24 dev switch
ip link set switch up

helm lint --quiet --strict packaging/chart --set monitoring.enabled=true 2>/dev/null || die 'helm lint objects'
"$here/manifest.sh" 2>/dev/null | diff - packaging/kubernetes.yaml || die 'the plain manifest is not that of the chart'
start_control_plane
ok 'the control plane runs'

follow operate/kubernetes.md 'helm install'
follow operate/kubernetes.md 'kubectl rollout status'
follow operate/kubernetes.md 'kubectl get secret'
log_in
wait_for 'three nodes' is_whole 3
ask bench --keys 20000 --fill --pipeline 16 --seconds 2 --warmup 0 >/dev/null
append &
appending=$!
check 3 'installed'

follow operate/kubernetes.md 'helm upgrade quorate packaging/chart --reuse-values --set replicas'
wait_for 'six nodes' is_whole 6
ask shards divide >/dev/null 2>&1
[ "$(ask shards --json | field '{len({it["zones"][str(node)] for node in group["nodes"]}) for group in it["groups"]}' 2>&1)" = '{3}' ] ||
  die "replicas share a zone: $(ask shards)"
check 6 'grown to six, in three zones'
helm upgrade quorate packaging/chart --reuse-values --set replicas=3 >/dev/null 2>&1
check 3 'shrunk to three'

touch down/quorate-0
follow operate/kubernetes.md 'helm upgrade quorate packaging/chart --reuse-values --set image'
# The rollout has deleted another pod, which must go on serving.
is_deleted() { kubectl get pod quorate-2 -o yaml | grep -q deletionTimestamp; }
wait_for 'the rollout' is_deleted
for _ in 1 2 3 4 5; do goes_on; done
is_deleted || die 'a second pod has stopped'
rm down/quorate-0
check 3 'upgraded while a pod was down'

# With the others down, the first pod cannot know that it is not the first.
touch down/quorate-{1,2}
: >quorate-0.log
kubectl delete pvc data-quorate-0 --wait=false >/dev/null
kubectl delete pod quorate-0 --force >/dev/null 2>&1
wait_for 'an empty first pod' grep -q 'the volume is empty, so this pod waits for quorate-1' quorate-0.log
rm down/quorate-{1,2}
check 3 'a deleted volume is filled again'

kubectl delete pods --all --force >/dev/null 2>&1
check 3 'all pods were killed, and have new addresses'
kubectl delete pods --all --wait=false >/dev/null
check 3 'all pods were deleted, and have taken turns'

helm upgrade quorate packaging/chart --reuse-values --set replicas=4,monitoring.enabled=true >/dev/null 2>&1
check 4 'grown again, on a volume that was used before'
kubectl get servicemonitor/quorate prometheusrule/quorate >/dev/null
in_cluster curl -fs --cacert ca.pem --user "$(secret metrics-user):$(secret metrics-password)" \
  --connect-to quorate::quorate-3.quorate-nodes.default.svc: https://quorate:7001/metrics >metrics || die 'no metrics'
kill "$appending"

no_pods() { [ -z "$(kubectl get pods -o name)" ]; }
follow operate/kubernetes.md 'helm uninstall'
wait_for 'the pods to end' no_pods
follow operate/kubernetes.md 'kubectl delete secret'
follow operate/kubernetes.md 'kubectl delete pvc'
follow operate/kubernetes.md 'quorate certs'
follow operate/kubernetes.md 'kubectl create secret'
follow operate/kubernetes.md 'kubectl apply'
log_in
wait_for 'three nodes' is_whole 3
ok 'uninstalled, and the plain manifest makes a new store'
