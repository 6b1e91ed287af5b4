#!/usr/bin/env python3
"""Measures what a job costs with few and with many idle workers.

Workers wait at all three nodes, and one client adds a job whenever the last one is done. A cell has all nodes' CPU for a job, in
µs, with the workers' next wait. The two crowds take turns.
"""

import argparse
import contextlib
import random
import resource
import selectors
import time
from collections.abc import Callable

from growth import Store, ask
from pipelines import connect, encode

FEW = 3
QUEUES = [b"high", b"default", b"low"]

# For each way to wait: a worker's command by its number, and the command that adds a job.
KINDS: dict[str, tuple[Callable[[int], bytes], bytes]] = {
    "BRPOP": (lambda _: encode(b"BRPOP", *random.sample(QUEUES, 3), b"0"), encode(b"LPUSH", b"default", b"job")),
    "BLMOVE": (
        lambda number: encode(b"BLMOVE", b"jobs", b"taken:%d" % number, b"RIGHT", b"LEFT", b"0"),
        encode(b"LPUSH", b"jobs", b"job"),
    ),
    "BZPOPMIN": (lambda _: encode(b"BZPOPMIN", b"marks", b"0"), encode(b"ZADD", b"marks", b"0", b"job")),
    "XREADGROUP": (
        lambda number: encode(b"XREADGROUP", b"GROUP", b"g", b"%d" % number, b"COUNT", b"1", b"BLOCK", b"0", b"STREAMS", b"log", b">"),
        encode(b"XADD", b"log", b"*", b"f", b"job"),
    ),
}


def blocked(store: Store) -> int:
    """Counts the blocked clients."""
    infos = (ask(node, b"INFO", b"clients") for node in store.targets[:3])
    return sum(int(info.split(b"blocked_clients:")[1].split()[0]) for info in infos)


def await_blocked(store: Store, count: int) -> None:
    """Waits until so many clients are blocked."""
    deadline = time.monotonic() + 60
    while blocked(store) != count:
        if time.monotonic() > deadline:
            raise SystemExit(f"{blocked(store)} clients are blocked, not {count}")
        time.sleep(0.05)


def cost(store: Store, kind: str, workers: int, jobs: int) -> float:
    """Returns the CPU for a job, in µs."""
    wait, add = KINDS[kind]
    with contextlib.ExitStack() as stack:
        idle = stack.enter_context(selectors.DefaultSelector())
        for number in range(workers):
            worker = stack.enter_context(connect(store.targets[number % 3]))
            worker.sendall(wait(number))
            idle.register(worker, selectors.EVENT_READ, (worker, number))
        await_blocked(store, workers)
        producer, before = stack.enter_context(connect(store.targets[0])), sum(store.seconds())
        for _ in range(jobs):
            producer.sendall(add)
            producer.recv(1024)
            [(event, _)] = idle.select(10)
            worker, number = event.data
            if b"job" not in worker.recv(1024):
                raise SystemExit(f"{kind} has got no job")
            worker.sendall(wait(number))
        spent = sum(store.seconds()) - before
    await_blocked(store, 0)
    return spent * 1e6 / jobs


def main() -> None:
    """Prints the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--store", default="3", help="NODES or NODES/GROUPS")
    parser.add_argument("--engine", default="paxos")
    parser.add_argument("--workers", type=int, default=5000)
    parser.add_argument("--jobs", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with contextlib.ExitStack() as stack:
        store = Store(stack, args.binary, args.engine, args.store)
        ask(store.targets[0], b"XGROUP", b"CREATE", b"log", b"g", b"$", b"MKSTREAM")
        print(f"| | {FEW} workers | {args.workers:,} | ratio |\n|---|--:|--:|--:|")
        for kind in KINDS:
            turns = [[cost(store, kind, workers, args.jobs) for workers in (FEW, args.workers)] for _ in range(args.rounds)]
            few, many = (sum(costs) / args.rounds for costs in zip(*turns, strict=True))
            print(f"| `{kind}` | {few:,.0f} | {many:,.0f} | {many / few:.2f} |", flush=True)


if __name__ == "__main__":
    main()
