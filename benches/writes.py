#!/usr/bin/env python3
"""Measures the disk writes of a node for each byte that clients write, and its restart afterwards.

Up to three nodes are filled to each size, grow to `--nodes`, and then get random writes at a steady rate. All stores run
side by side, and restart one at a time. The writes are those that the kernel counts for the process, in whole pages.
"""

import argparse
import contextlib
import importlib
import itertools
import json
import os
import random
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from pipelines import connect, encode, events, grow

redis: Any = importlib.import_module("redis")
KEY_BYTES = 16


class Store:
    """Nodes with a fixed set of keys, or of fields in hashes."""

    def __init__(self, stack: contextlib.ExitStack, binary: str, megabytes: int, args: argparse.Namespace) -> None:
        self.stack, self.binary, self.megabytes, self.args = stack, binary, megabytes, args
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bench-")), "local")
        options = ["--engine", args.engine, "--nodes", str(min(args.nodes, 3)), "--dir", str(self.folder), "--port", "0"]
        local = events(stack, [binary, "local", *options])
        self.nodes = next(one for one in local if one["event"] == "ready")["nodes"]
        self.stream = stack.enter_context(connect(self.nodes[0]["resp"])).makefile("rwb")
        self.keys = megabytes * 10**6 // (KEY_BYTES + args.value_bytes)
        for first in range(0, self.keys, 1000):
            self.write(range(first, min(first + 1000, self.keys)))
        if args.nodes > 3:
            grow(stack, binary, [node["resp"] for node in self.nodes], args.nodes)

    def write(self, keys: Iterable[int]) -> None:
        """Writes these keys in one pipeline."""
        value, hashes = random.randbytes(self.args.value_bytes), self.args.hashes
        commands = [
            encode(*((b"HSET", b"%d" % (key % hashes)) if hashes else (b"SET",)), b"key%013d" % key, value) for key in keys
        ]
        self.stream.write(b"".join(commands))
        self.stream.flush()
        for _ in commands:
            if not (reply := self.stream.readline()).startswith((b"+", b":")):
                raise SystemExit(f"a write has failed: {reply!r}")

    def counters(self, file: str, name: str) -> list[int]:
        """Reads a figure of each node from /proc."""
        return [int(Path(f"/proc/{node['pid']}/{file}").read_text().split(name)[1].split()[0]) for node in self.nodes]

    def send_pipelines(self, rate: float) -> int:
        """Has one client send this many writes a second. Returns their number."""
        sent, begin = 0, time.monotonic()
        while (passed := time.monotonic() - begin) < self.args.seconds:
            time.sleep(max(0, sent / rate - passed))
            self.write(random.randrange(self.keys) for _ in range(self.args.pipeline))
            sent += self.args.pipeline
        return sent

    def send_singly(self, rate: float) -> int:
        """Like `send_pipelines`, with many clients that each wait for every reply."""
        options = {
            "node": ",".join(node["resp"] for node in self.nodes),
            "keys": self.keys,
            "value-size": self.args.value_bytes,
            "clients": self.args.clients,
            "rate": round(rate),
            "seconds": self.args.seconds,
            "warmup": 0,
        }
        command = [self.binary, "bench", "--json", *(f"--{name}={value}" for name, value in options.items())]
        return int(json.loads(subprocess.run(command, check=True, capture_output=True).stdout)["ops"])

    def measure(self) -> str:
        """Returns the cells for the rate, and for the worst node's writes, files and peak memory."""
        before, begin = self.counters("io", "\nwrite_bytes:"), time.monotonic()
        size = KEY_BYTES + self.args.value_bytes
        send = self.send_singly if self.args.clients else self.send_pipelines
        sent = size * send(self.args.rate * 10**6 / size)
        passed = time.monotonic() - begin
        written = max(now - then for now, then in zip(self.counters("io", "\nwrite_bytes:"), before, strict=True))
        stored, peak = 0, max(self.counters("status", "VmHWM:")) * 1024
        for path in self.folder.glob("n1/**/*"):
            with contextlib.suppress(FileNotFoundError):
                stored += path.stat().st_size
        return f"{sent / passed / 10**6:.2f} | {written / sent:.2f} | {stored // 10**6} | {peak // 10**6}"

    def restart(self, at: int) -> float:
        """Kills a node and starts it again. Returns the seconds until it answers a read."""
        at %= len(self.nodes)
        node = self.nodes[at]
        os.kill(node["pid"], signal.SIGKILL)
        while len(list(Path(f"/proc/{node['pid']}/task").glob("*"))) > 1:
            time.sleep(0.01)
        begin = time.monotonic()
        started = events(self.stack, [self.binary, "node", "--config", f"{self.folder}/n{at + 1}/node.toml"])
        node["pid"] = next(one for one in started if one["event"] == "ready")["pid"]
        if (found := redis.from_url(f"redis://{node['resp']}").dbsize()) != (self.args.hashes or self.keys):
            raise SystemExit(f"the store has {found} keys")
        return time.monotonic() - begin


def main() -> None:
    """Prints a row for each size and binary."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+")
    parser.add_argument("--engine", default="raft")
    parser.add_argument("--nodes", type=int, default=3, help="the first three are measured")
    parser.add_argument("--megabytes", type=int, nargs="+", default=[100, 1000])
    parser.add_argument("--value-bytes", type=int, default=1000)
    parser.add_argument("--hashes", type=int, default=0, help="write the fields of this many hashes instead of strings")
    parser.add_argument("--rate", type=float, default=2, help="in MB a second")
    parser.add_argument("--pipeline", type=int, default=20)
    parser.add_argument("--clients", type=int, default=0, help="send single commands from this many clients instead")
    parser.add_argument("--seconds", type=float, default=600)
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        stores = [Store(stack, binary, size, args) for size, binary in itertools.product(args.megabytes, args.binaries)]
        with ThreadPoolExecutor(len(stores)) as pool:
            rows = list(pool.map(Store.measure, stores))
        print("| binary | store, MB | MB/s | writes | files, MB | peak memory, MB | restart, s |\n|---|" + "--:|" * 6)
        restarts = zip(*([store.restart(at) for store in stores] for at in range(3)), strict=True)
        for store, row, times in zip(stores, rows, restarts, strict=True):
            spread = f"{statistics.median(times):.2f} ({min(times):.2f} to {max(times):.2f})"
            print(f"| {store.binary} | {store.megabytes} | {row} | {spread} |")


if __name__ == "__main__":
    main()
