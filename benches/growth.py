#!/usr/bin/env python3
"""Compares loads on stores of several sizes, in one run.

A store is NODES, or NODES/GROUPS. Without GROUPS it has default settings, and its clients are at the first three nodes. With
them it has no families, and twice the clients, at all nodes. A cell has the rate a second, its ratio to the first store's, and the
busiest node's CPU for one, in µs. The stores take turns in random order. All figures are means, since snapshots fall
into only some of the turns.
"""

import argparse
import contextlib
import os
import random
import re
import statistics
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from pipelines import GET_REPLY, SET_REPLY, VALUE, connect, encode, exchange, grow, pipeline, shards, start

KEYS = 100_000
COUNTERS = 1000
# The counters keep their number of digits, so that all replies of a load have one length.
FIRST_COUNT = b"%d" % 10**12
COUNT_REPLY = b":%s\r\n" % FIRST_COUNT


@dataclass(frozen=True)
class Load:
    """What each client sends before it waits, how many operations that counts as, and the replies."""

    name: str
    clients: int
    draw: Callable[[], bytes]
    operations: int
    replies: bytes


def key() -> bytes:
    """Draws a key."""
    return b"key:%d" % random.randrange(KEYS)


def increment() -> bytes:
    """Draws the increment of a counter."""
    return encode(b"INCR", b"counter:%d" % random.randrange(COUNTERS))


def transaction(one: bytes, other: bytes) -> bytes:
    """Puts two commands into a transaction."""
    return encode(b"MULTI") + one + other + encode(b"EXEC")


QUEUED = SET_REPLY + 2 * b"+QUEUED\r\n" + b"*2\r\n"
LOADS = [
    Load("`SET`", 256, lambda: pipeline(1, 1, KEYS), 1, SET_REPLY),
    Load("`SET` in pipelines of 16", 64, lambda: pipeline(16, 16, KEYS), 16, 16 * SET_REPLY),
    Load("`GET` in pipelines of 16", 64, lambda: pipeline(16, 0, KEYS), 16, 16 * GET_REPLY),
    Load("75 `GET` and 25 `SET` in a pipeline", 12, lambda: pipeline(100, 25, KEYS), 100, 75 * GET_REPLY + 25 * SET_REPLY),
    Load("`MSET` of 10", 64, lambda: encode(b"MSET", *(word for _ in range(10) for word in (key(), VALUE))), 1, SET_REPLY),
    Load("`MGET` of 10", 64, lambda: encode(b"MGET", *(key() for _ in range(10))), 1, b"*10\r\n" + 10 * GET_REPLY),
    Load("`MULTI` on two counters", 64, lambda: transaction(increment(), increment()), 1, QUEUED + 2 * COUNT_REPLY),
    Load(
        "`MULTI`: `SET` any key, `INCR total`",
        48,
        lambda: transaction(encode(b"SET", key(), VALUE), encode(b"INCR", b"total")),
        1,
        QUEUED + SET_REPLY + COUNT_REPLY,
    ),
]


def ask(node: str, *words: bytes) -> bytes:
    """Returns the beginning of a command's reply."""
    with connect(node) as connection:
        connection.sendall(encode(*words))
        return connection.recv(1 << 16)


class Store:
    """A running store."""

    def __init__(self, stack: contextlib.ExitStack, binary: str, engine: str, shape: str) -> None:
        count, _, groups = shape.partition("/")
        nodes = start(stack, binary, engine, 3, KEYS)
        counters = [b"total", *(b"counter:%d" % number for number in range(COUNTERS))]
        ask(nodes[0], b"MSET", *(word for name in counters for word in (name, FIRST_COUNT)))
        if int(count) > len(nodes):
            grow(stack, binary, nodes, int(count), spreads=False)
        if groups:
            shards(binary, nodes[0], "family", "forbid", "key:*", "counter:*", "total")
            shards(binary, nodes[0], "set", "groups", groups)
        self.targets, self.crowd = (nodes, 2) if groups else (nodes[:3], 1)
        self.processes = [int(re.findall(rb"process_id:(\d+)", ask(node, b"INFO", b"server"))[0]) for node in nodes]

    def seconds(self) -> list[float]:
        """The CPU time of each node."""
        fields = (Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split() for process in self.processes)
        return [(int(one[11]) + int(one[12])) / os.sysconf("SC_CLK_TCK") for one in fields]

    def run(self, load: Load, requests: list[bytes], seconds: float) -> tuple[float, float]:
        """Returns the rate, and the share of a core that the busiest node takes. Both count until the last reply."""
        before = self.seconds()
        done, elapsed = exchange(self.targets, self.crowd * load.clients, requests, len(load.replies), seconds)
        cpu = max(now - then for now, then in zip(self.seconds(), before, strict=True))
        return load.operations * done / elapsed, cpu / elapsed


def main() -> None:
    """Prints the table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--stores", default="3,4,6")
    parser.add_argument("--loads", default="", help="only those whose names have this text")
    parser.add_argument("--engine", default="paxos")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1)
    args = parser.parse_args()
    shapes = args.stores.split(",")
    with contextlib.ExitStack() as stack:
        stores = [Store(stack, args.binary, args.engine, shape) for shape in shapes]
        print("| load |", " | ".join(shapes), "|\n|---|" + "--:|" * len(stores))
        for load in (one for one in LOADS if args.loads in one.name):
            requests = [load.draw() for _ in range(20_000 // load.operations)]
            turns: dict[Store, list[tuple[float, float]]] = {store: [] for store in stores}
            for _ in range(args.rounds):
                for store in random.sample(stores, len(stores)):
                    turns[store].append(store.run(load, requests, args.seconds))
            means = [[statistics.mean(part) for part in zip(*turns[store], strict=True)] for store in stores]
            cells = [f"{rate:,.0f}; {rate / means[0][0]:.2f}; {cpu * 1e6 / rate:.1f}" for rate, cpu in means]
            print(f"| {load.name}, {load.clients} clients |", " | ".join(cells), "|", flush=True)


if __name__ == "__main__":
    main()
