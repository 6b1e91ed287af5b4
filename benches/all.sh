#!/usr/bin/env bash
# Measures the figures of docs/reference/speed.md, with the settings that the page states. It needs a quiet machine.
#
#   benches/all.sh                             all parts, about two hours
#   benches/all.sh throughput threads          some of them
#   BASELINE=/path/to/quorate benches/all.sh   each beside an older build
#
# Environment: BASELINE, REDIS and VALKEY (the paths of redis-server 8.8 and valkey-server), and those of lib.sh. Each script lists what it needs.
set -euo pipefail
# shellcheck source=lib.sh disable=SC1091
source "$(dirname "${BASH_SOURCE[0]}")/lib.sh"

build
export SKIP_BUILD=1 PYTHONDONTWRITEBYTECODE=1
new=${QUORATE:-target/release/quorate}
builds=("$new" ${BASELINE:+"$BASELINE"})
engines=(paxos raft)

# Prints a command, and runs it.
run() {
    printf '\n[%d s] %s\n' "$SECONDS" "$*"
    "$@" || failed+=("$*")
}

# Runs a script for each build: each SCRIPT VARIABLE=VALUE... Other stores run only beside the first.
each() {
    run env "${@:2}" "QUORATE=$new" "benches/$1.sh"
    [[ -z ${BASELINE:-} ]] || run env "${@:2}" SYSTEMS="${engines[*]}" "QUORATE=$BASELINE" "benches/$1.sh"
}

throughput() {
    local engine cases
    run env ROUNDS=3 SECONDS_EACH=1 WARMUP=0.2 benches/compare.sh
    [[ -n ${BASELINE:-} ]] || return 0
    cases=$(printf '%s,' {put,get}:{1:1,16:1,64:1,256:1,64:16})
    for engine in "${engines[@]}"; do
        run python3 benches/threads.py "${builds[@]/%/,3}" --engine "$engine" --cases "${cases%,}" --seconds 0.5
    done
}

threads() {
    local engine stores=("$new,3,QUORATE_GATEWAY_THREADS="{0,1,4} ${BASELINE:+"$BASELINE,3"} redis-server)
    for engine in "${engines[@]}"; do
        run python3 benches/threads.py "${stores[@]}" "${VALKEY:-valkey-server},--io-threads,4" \
            --engine "$engine" --at-leader --seconds 0.5
    done
}

nodes() {
    local engine
    for engine in "${engines[@]}"; do
        run python3 benches/threads.py "$new",{3,6,9} --engine "$engine" --more-clients \
            --cases put:64:1,get:64:1 --seconds 0.5
    done
    run python3 benches/rounds.py "${builds[@]}"
    run python3 benches/rounds.py "${builds[@]}" --nodes 6
    each nodes SECONDS_EACH=5
}

pipelines() {
    run python3 benches/pipelines.py "${builds[@]}" --seconds 0.5 --engine paxos
    run python3 benches/pipelines.py "${builds[@]}" --seconds 0.5
    run python3 benches/pipelines.py "${builds[@]}" --seconds 0.5 --nodes 6
}

latency() {
    each failover RUNS=3
    each failover RUNS=1 HOW=STOP
    each latency ROUNDS=3 SECONDS_EACH=1
    each stalls RUNS=2
    each distance DELAYS=25 SECONDS_EACH=1
}

overload() {
    local engine
    for engine in "${engines[@]}"; do
        run python3 benches/overload.py "${builds[@]}" redis-server --bench "$new" --engine "$engine"
    done
}

sizes() {
    each bulk LOADS=values SECONDS_EACH=5
    each sizes ROUNDS=3 SECONDS_EACH=1
    each members ROUNDS=3 REQUESTS=50000 SIZES='1000 1000000'
}

recovery() {
    each restart ENGINES=raft RUNS=3 ROUNDS=1 SECONDS_EACH=5
    each replace SYSTEMS="${engines[*]}" RUNS=3
    each mixed
}

groups() {
    each groups RUNS=1 SECONDS_EACH=2
    each transactions ENGINES=raft SECONDS_EACH=1
    each moves SECONDS_EACH=14
    run python3 benches/large_moves.py "$new"
}

queues() {
    run python3 benches/queues.py "$new" --libraries bullmq,sidekiq --turns 5 --settle 20
    run python3 benches/waiters.py "$new" --rounds 2
}

import() { each import PARTS='single gigabyte'; }

commands() {
    run python3 benches/costs.py "$new" "${REDIS:-redis-server}"
    run python3 benches/large.py memory "$new" --redis "${REDIS:-redis-server}"
    run python3 benches/large.py history "$new"
    run python3 benches/large.py bitmap "$new"
    run env ROUNDS=5 benches/types.sh
    run env ROUNDS=3 benches/tls.sh
    each inspect RUNS=7 CLIENTS=64
}

archive() {
    run python3 benches/archive.py "$new" puts --rounds 9
    run python3 benches/archive.py "$new" puts --rounds 9 --nodes 6
    run python3 benches/archive.py "$new" restore --megabytes 100
    run python3 benches/archive.py "$new" restore
}

# The stores of one run share the memory, so the largest has one node.
writes() {
    run python3 benches/writes.py "${builds[@]}"
    run python3 benches/writes.py "${builds[@]}" --nodes 1 --megabytes 5000
    run python3 benches/writes.py "$new" --nodes 4 --megabytes 1000
    run python3 benches/writes.py "$new" --clients 64 --value-bytes 256 --megabytes 1000
    run python3 benches/writes.py "$new" --clients 64 --nodes 4 --megabytes 100
}

failed=()
parts=(throughput threads nodes pipelines latency overload sizes recovery groups queues import archive commands writes)
(($#)) || set -- "${parts[@]}"
for part; do
    [[ " ${parts[*]} " == *" $part "* ]] || die "$part is no part: choose from ${parts[*]}"
    "$part"
done
((${#failed[@]} == 0)) || die "$(printf 'failed: %s\n' "${failed[@]}")"
