#!/usr/bin/env python3
"""Measures the work for an operation by thread and by node, which bounds the throughput of larger machines.

A store is BINARY,NODES and then any number of VARIABLE=VALUE, or `redis-server`, which runs alone and syncs every write.
A case is WORKLOAD:CLIENTS:PIPELINE. The stores take turns, and the table shows medians.
"""

import argparse
import contextlib
import importlib
import json
import os
import socket
import statistics
import subprocess
import tempfile
from collections import Counter
from pathlib import Path
from typing import Any
from unittest.mock import patch

from pipelines import start

redis: Any = importlib.import_module("redis")
COLUMNS = ("operations/s", "busiest thread, µs", "busiest node, µs", "all nodes, µs", "wake-ups", "TCP segments")


def start_store(stack: contextlib.ExitStack, store: str, engine: str) -> list[str]:
    """Starts a store, and returns its addresses."""
    binary, *settings = store.split(",")
    if not binary.endswith("-server"):
        with patch.dict(os.environ, dict(one.split("=") for one in settings[1:])):
            return start(stack, binary, engine, int(settings[0]), 1000)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = str(free.getsockname()[1])
    folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bench-"))
    options = ["--bind", "127.0.0.1", "--port", port, "--save", "", "--appendonly", "yes", "--appendfsync", "always"]
    server = stack.enter_context(subprocess.Popen([binary, *options, *settings], cwd=folder, stdout=subprocess.PIPE))
    stack.callback(server.terminate)
    next(line for line in server.stdout or [] if b"Ready to accept" in line)
    return [f"127.0.0.1:{port}"]


def counters(ids: list[int]) -> tuple[Counter[tuple[int, str]], int, int]:
    """Returns each thread's CPU in ns, how often all of them slept, and the TCP segments of the machine."""
    tasks = [(one, task) for one in ids for task in Path(f"/proc/{one}/task").iterdir()]
    cpu = Counter({(one, task.name): int((task / "schedstat").read_text().split()[0]) for one, task in tasks})
    sleeps = sum(int((task / "status").read_text().split("\nvoluntary_ctxt_switches:")[1].split()[0]) for _, task in tasks)
    names, values = (line.split() for line in Path("/proc/net/snmp").read_text().splitlines() if line.startswith("Tcp:"))
    return cpu, sleeps, int(values[names.index("OutSegs")])


def load(nodes: list[str], case: str, args: argparse.Namespace, *options: str) -> Any:
    """Runs `quorate bench`, and returns its JSON."""
    workload, clients, pipeline = case.split(":")
    command = [args.stores[0].split(",")[0], "bench", "--json", "--node", ",".join(nodes), "--keys", "100000", *options]
    command += ["--workload", workload, "--clients", clients, "--pipeline", pipeline, "--warmup", "0"]
    return json.loads(subprocess.run([*command, "--seconds", str(args.seconds)], check=True, capture_output=True).stdout)


def measure(nodes: list[str], case: str, args: argparse.Namespace) -> list[float]:
    """Returns a figure for each of the columns."""
    ids = [redis.from_url(f"redis://{node}").info("server")["process_id"] for node in nodes]
    if args.more_clients and len(nodes) > 3:
        workload, clients, pipeline = case.split(":")
        case = f"{workload}:{int(clients) * len(nodes) // 3}:{pipeline}"
    if args.at_leader and len(nodes) > 1:
        host, port, *_ = redis.from_url(f"redis://{nodes[0]}").execute_command("CLUSTER", "SLOTS")[0][2]
        nodes = [f"{host.decode()}:{port}"]
    before, result, after = counters(ids), load(nodes, case, args), counters(ids)
    threads = after[0] - before[0]
    by_node = [sum(ns for (node, _), ns in threads.items() if node == one) for one in ids]
    totals = [ns / 1000 for ns in (max(threads.values()), max(by_node), sum(by_node))]
    totals += [after[1] - before[1], after[2] - before[2]]
    return [result["ops_per_second"], *(total / result["ops"] for total in totals)]


def main() -> None:
    """Prints a row for each case and store."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stores", nargs="+")
    parser.add_argument("--cases", default="put:64:1,put:256:1,get:64:1")
    parser.add_argument("--engine", default="raft")
    parser.add_argument("--at-leader", action="store_true", help="connect all clients to the first group's leader")
    parser.add_argument("--more-clients", action="store_true", help="a case's clients are for each three nodes")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1)
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        stores = [start_store(stack, store, args.engine) for store in args.stores]
        for nodes in stores:
            load(nodes, "put:64:16", args, "--fill")
        print("| case | store |", " | ".join(COLUMNS), "|\n|---|---|" + "--:|" * len(COLUMNS))
        for case in args.cases.split(","):
            rounds = [[measure(nodes, case, args) for nodes in stores] for _ in range(args.rounds)]
            for name, runs in zip(args.stores, zip(*rounds, strict=True), strict=True):
                rate, *rest = map(statistics.median, zip(*runs, strict=True))
                rates = f"{rate:,.0f} ({min(runs)[0]:,.0f}\N{EN DASH}{max(runs)[0]:,.0f})"
                print(f"| {case} | {name} | {rates} |", " | ".join(f"{one:.2f}" for one in rest), "|", flush=True)


if __name__ == "__main__":
    main()
