#!/usr/bin/env python3
"""Compares the throughput of pipelines on random keys between builds of Quorate.

Each binary gets a store of its own. The stores take turns, and the table shows medians. A case is CLIENTS:LENGTH:WRITES,
where WRITES of a pipeline's LENGTH commands are SET and the others GET.
"""

import argparse
import contextlib
import json
import random
import selectors
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from typing import Any

VALUE = b"v" * 256
SET_REPLY = b"+OK\r\n"
GET_REPLY = b"$%d\r\n%s\r\n" % (len(VALUE), VALUE)


def encode(*words: bytes) -> bytes:
    """Encodes a command in RESP."""
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def connect(node: str) -> socket.socket:
    """Connects to HOST:PORT."""
    host, port = node.rsplit(":", 1)
    connection = socket.create_connection((host, int(port)))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def events(stack: contextlib.ExitStack, command: list[str]) -> Iterator[dict[str, Any]]:
    """Starts a process that ends with the stack, and returns its events."""
    process = subprocess.Popen([*command, "--json"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    stack.enter_context(process)
    stack.callback(process.terminate)
    return (json.loads(line) for line in process.stdout or [])


def start(stack: contextlib.ExitStack, binary: str, engine: str, count: int, keys: int) -> list[str]:
    """Starts three nodes, fills them, and grows the store. Returns the addresses for clients."""
    folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bench-"))
    local = events(stack, [binary, "local", "--engine", engine, "--dir", f"{folder}/local", "--port", "0"])
    nodes: list[str] = [node["resp"] for node in next(one for one in local if one["event"] == "ready")["nodes"]]
    with connect(nodes[0]) as connection:
        for first in range(0, keys, 1000):
            pairs = (word for key in range(first, first + 1000) for word in (b"key:%d" % key, VALUE))
            connection.sendall(encode(b"MSET", *pairs))
            if (reply := connection.recv(1000)) != SET_REPLY:
                sys.exit(f"the store cannot be filled: {reply!r}")
    if count > 3:
        grow(stack, binary, nodes, count)
        shards(binary, nodes[0], "pause")
    return nodes


def grow(stack: contextlib.ExitStack, binary: str, nodes: list[str], count: int, spreads: bool = True) -> None:
    """Lets nodes join until there are `count`, and waits until nothing moves. A store that `spreads` gets a group for each."""
    while len(nodes) < count:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bench-"))
        joined = events(stack, [binary, "node", "--join", nodes[0], "--dir", f"{folder}/node"])
        nodes.append(next(one["resp"] for one in joined if "resp" in one))
        next(one for one in joined if one["event"] == "member")
    shards(binary, nodes[0], *(["divide"] if spreads else ["status", "--wait"]))


def shards(binary: str, node: str, *words: str) -> Any:
    """Runs `quorate shards`, and returns its JSON."""
    command = [binary, "shards", *words, "--json", "--node", node]
    return json.loads(subprocess.run(command, check=True, capture_output=True).stdout)


def pipeline(length: int, writes: int, keys: int) -> bytes:
    """Draws a pipeline."""
    names = [b"key:%d" % random.randrange(keys) for _ in range(length)]
    commands = [encode(b"SET", key, VALUE) for key in names[:writes]] + [encode(b"GET", key) for key in names[writes:]]
    random.shuffle(commands)
    return b"".join(commands)


def measure(nodes: list[str], clients: int, pipelines: list[bytes], reply_bytes: int, seconds: float) -> float:
    """Returns the pipelines per second. Each client waits for all replies before it sends its next one."""
    connections = [connect(nodes[number % len(nodes)]) for number in range(clients)]
    missing, done, begin = [reply_bytes] * clients, 0, time.perf_counter()
    with selectors.DefaultSelector() as selector:
        for number, connection in enumerate(connections):
            selector.register(connection, selectors.EVENT_READ, number)
            connection.sendall(random.choice(pipelines))
        while selector.get_map():
            for ready, _ in selector.select():
                connection = connections[ready.data]
                part = connection.recv(1 << 16)
                if not part or b"-" in part:
                    sys.exit(f"a command has failed: {part[part.find(b'-') :][:200]!r}")
                missing[ready.data] -= len(part)
                if missing[ready.data] > 0:
                    continue
                missing[ready.data], done = reply_bytes, done + 1
                if time.perf_counter() < begin + seconds:
                    connection.sendall(random.choice(pipelines))
                else:
                    selector.unregister(connection)
                    connection.close()
    return done / (time.perf_counter() - begin)


def main() -> None:
    """Prints the commands per second of each binary, and their ratios to the first."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+")
    parser.add_argument("--cases", default="64:16:0,64:16:2,64:16:8,64:16:16")
    parser.add_argument("--engine", default="raft")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2)
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        stores = [start(stack, binary, args.engine, args.nodes, args.keys) for binary in args.binaries]
        print("| case |", " | ".join(args.binaries), "|\n|---|" + "--:|" * len(stores))
        for case in args.cases.split(","):
            clients, length, writes = map(int, case.split(":"))
            pipelines = [pipeline(length, writes, args.keys) for _ in range(100_000 // length)]
            reply_bytes = writes * len(SET_REPLY) + (length - writes) * len(GET_REPLY)
            rounds = [
                [length * measure(nodes, clients, pipelines, reply_bytes, args.seconds) for nodes in stores]
                for _ in range(args.rounds)
            ]
            cells = []
            for at in range(len(stores)):
                rate, ratios = statistics.median(one[at] for one in rounds), [one[at] / one[0] for one in rounds]
                spread = f", {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
                cells.append(f"{rate:,.0f}{spread if at else ''}")
            print(f"| {case} |", " | ".join(cells), "|", flush=True)


if __name__ == "__main__":
    main()
