"""What the Python scripts of this folder share: starting and growing a store, and sending pipelines."""

import contextlib
import json
import random
import selectors
import socket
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
    """Returns the pipelines per second."""
    done, elapsed = exchange(nodes, clients, pipelines, reply_bytes, seconds)
    return done / elapsed


def exchange(nodes: list[str], clients: int, pipelines: list[bytes], reply_bytes: int, seconds: float) -> tuple[int, float]:
    """Returns the pipelines done, and the time until the last reply. Each client waits for its replies before it sends more."""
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
    return done, time.perf_counter() - begin
