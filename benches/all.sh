#!/usr/bin/env bash
# Measures every figure of docs/reference/speed.md and draws its plots, in about half an hour on 2 cores. It needs a quiet machine.
#
#   benches/all.sh                    all parts
#   benches/all.sh failover plots     some of them
#
# It needs npm, python3-venv, and the right to create control groups. It exits with 1 if a part fails, after the other parts.
#
# Environment: REDIS and KVROCKS (the paths of redis-server 8.8 and kvrocks), RESULTS (the directory that keeps each part's
# output), PACKAGES (the directory that keeps the libraries), QUORATE (another program), SKIP_BUILD=1,
# QUORATE_MODULES (the paths of rejson.so and redisearch.so, with a colon between them).
set -euo pipefail
# shellcheck source=lib.sh disable=SC1091
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

parts=(costs memory history bitmap waiters search throughput failover overload restart cold growth queues import archive plots)
(($#)) || set -- "${parts[@]}"
for part; do
    [[ " ${parts[*]} " == *" $part "* ]] || die "$part is no part: choose from ${parts[*]}"
done

binary=${QUORATE:-target/release/quorate}
results=${RESULTS:-target/bench/results}
packages=$(realpath -m "${PACKAGES:-target/bench/packages}")
IFS=: read -ra modules <<<"${QUORATE_MODULES:-}"
failed=()

install_packages() {
    mkdir -p "$packages"
    [[ -d $packages/node_modules/bullmq ]] || npm install --silent --no-audit --no-fund --prefix "$packages" bullmq ioredis
    [[ -x $packages/python/bin/pip ]] || python3 -m venv "$packages/python"
    "$packages/python/bin/pip" install --quiet --disable-pip-version-check redis matplotlib
}

# Runs a command, and keeps its output in the results: run NAME COMMAND...
run() {
    local name=$1 begin=$SECONDS status=0
    shift
    printf '\n[%d s] %s\n' "$begin" "$*"
    timeout 900 "$@" | tee "$results/$name.txt" || status=$?
    printf '%s: exit code %d after %d s\n' "$name" "$status" $((SECONDS - begin))
    ((status == 0)) || failed+=("$name")
}

measure() {
    case $1 in
    costs)
        run costs python3 benches/costs.py "$binary" redis-server
        ((${#modules[@]} == 0)) || run costs-modules python3 benches/costs.py "$binary" redis-server --modules "${modules[@]}"
        ;;
    memory | history | bitmap) run "$1" python3 benches/large.py "$1" "$binary" ;;
    waiters) run waiters python3 benches/waiters.py "$binary" --rounds 2 ;;
    search)
        run search python3 benches/search.py "$binary" --kvrocks "${KVROCKS:-kvrocks}" ${modules[0]:+--modules "${modules[@]}"}
        ;;
    throughput) run throughput env CLIENTS='1 16 64 64x16' ROUNDS=3 SECONDS_EACH=1 WARMUP=0.2 benches/compare.sh ;;
    failover)
        run killed env RUNS=3 HOW=KILL benches/failover.sh
        run frozen env RUNS=3 HOW=STOP benches/failover.sh
        ;;
    overload) run overload python3 benches/overload.py "$binary" --mebibytes 512 --seconds 8 ;;
    restart) run restart python3 benches/writes.py "$binary" --engine paxos --megabytes 1000 --seconds 30 ;;
    cold) run cold python3 benches/cold.py "$binary" compare --engine paxos --strings 2000 --seconds 1 --kvrocks "${KVROCKS:-kvrocks}" ;;
    growth) run growth python3 benches/growth.py "$binary" --stores 3,6,6/2,4/4 --rounds 24 --seconds 0.7 ;;
    queues) run queues python3 benches/queues.py "$binary" --engine paxos --libraries bullmq --backlog 50000 --turns 21 --settle 20 ;;
    import) run import env ENGINE=paxos PARTS=single KEYS=200000 benches/import.sh ;;
    archive) run archive python3 benches/archive.py "$binary" restore --engine paxos --rounds 1 --megabytes 300 ;;
    plots) run plots python3 benches/plots.py "$results" docs/reference ;;
    esac
}

build
install_packages
mkdir -p "$results"
[[ -z ${REDIS:-} ]] || PATH=$(dirname "$(realpath "$REDIS")"):$PATH
export PATH=$packages/python/bin:$PATH NODE_PATH=$packages/node_modules SKIP_BUILD=1 PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
"$binary" --version
redis-server --version

SECONDS=0
for part; do measure "$part"; done
printf '\nThe run took %d s.\n' "$SECONDS"
((${#failed[@]} == 0)) || die "These parts failed: ${failed[*]}"
