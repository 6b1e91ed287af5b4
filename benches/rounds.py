#!/usr/bin/env python3
"""Counts the log entries, journal records, syncs, messages and wake-ups of all nodes for 100 operations.

A case is WORKLOAD:CLIENTS:PIPELINE. The binaries take turns, and the table shows medians.
"""

import argparse
import contextlib
import re
import statistics
import tempfile
from typing import Any
from urllib.request import ProxyHandler, build_opener

from pipelines import events, shards
from threads import counters, load, redis

# Each metric with its divisor. Three replicas apply an entry.
METRICS = {"group_applied": 3, "journal_records": 1, "journal_syncs": 1, "cluster_sent_parcels": 1}
COLUMNS = ("operations/s", "entries", "records", "syncs", "messages", "wake-ups", "CPU, ms")


def start(stack: contextlib.ExitStack, binary: str, args: argparse.Namespace) -> list[Any]:
    """Starts a store, and returns the addresses of each node."""
    folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bench-"))
    local = events(stack, [binary, "local", "--engine", args.engine, "--dir", f"{folder}/local", "--port", "0"])
    nodes: list[Any] = next(one for one in local if one["event"] == "ready")["nodes"]
    load([nodes[0]["resp"]], "put:64:16", args, "--fill")
    while len(nodes) < args.nodes:
        joined = events(stack, [binary, "node", "--join", nodes[0]["resp"], "--dir", f"{folder}/{len(nodes)}"])
        nodes.append(next(one for one in joined if "debug" in one))
        next(one for one in joined if one["event"] == "member")
    if args.nodes > 3:
        shards(binary, nodes[0]["resp"], "divide")
    return nodes


def totals(nodes: list[Any]) -> list[float]:
    """Returns the counts so far."""
    fetch = build_opener(ProxyHandler({})).open
    text = "".join(fetch(f"http://{node['debug'].removeprefix('http://')}/metrics").read().decode() for node in nodes)
    found = {name: re.findall(rf"^\w*{name}\S* (\S+)$", text, re.MULTILINE) for name in METRICS}
    cpu, sleeps, _ = counters([redis.from_url(f"redis://{node['resp']}").info("server")["process_id"] for node in nodes])
    return [*(sum(map(float, found[name])) / parts for name, parts in METRICS.items()), sleeps, cpu.total() / 10**6]


def measure(nodes: list[Any], case: str, args: argparse.Namespace) -> list[float]:
    """Returns a figure for each of the columns."""
    before, result, after = totals(nodes), load([node["resp"] for node in nodes], case, args), totals(nodes)
    return [result["ops_per_second"], *(100 * (now - then) / result["ops"] for then, now in zip(before, after, strict=True))]


def main() -> None:
    """Prints a row for each case and binary."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stores", nargs="+", metavar="binary")
    parser.add_argument("--cases", default="put:64:1,get:64:1")
    parser.add_argument("--engine", default="raft")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=0.5)
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        stores = [start(stack, binary, args) for binary in args.stores]
        print("| case | binary |", " | ".join(COLUMNS), "|\n|---|---|" + "--:|" * len(COLUMNS))
        for case in args.cases.split(","):
            rounds = [[measure(nodes, case, args) for nodes in stores] for _ in range(args.rounds)]
            for name, runs in zip(args.stores, zip(*rounds, strict=True), strict=True):
                cells = (f"{statistics.median(column):,.1f}" for column in zip(*runs, strict=True))
                print(f"| {case} | {name} |", " | ".join(cells), "|", flush=True)


if __name__ == "__main__":
    main()
