#!/usr/bin/env python3
"""Measures what an archive in a directory costs, and how long a restore from it takes.

`puts` lets one store take turns without an archive and with one. `restore` fills a store and a Redis with the same random
values, and times the restore of the archive's newest moment beside Redis' start from its file.
"""

import argparse
import contextlib
import importlib
import json
import random
import shutil
import socket
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any

from pipelines import events, start

redis: Any = importlib.import_module("redis")
KEY_BYTES = 16


def run(binary: str, *words: str) -> Any:
    """Runs a command, and returns its JSON."""
    return json.loads(subprocess.run([binary, *words, "--json"], check=False, capture_output=True).stdout)


def await_now(binary: str, node: str) -> None:
    """Waits until the archive has the present moment."""
    now_ms = time.time() * 1000
    while (run(binary, "archive", "status", "--node", node)["newest_ms"] or 0) < now_ms:
        time.sleep(0.2)


def size(folder: Path) -> int:
    """Returns the bytes of all files below a folder."""
    total = 0
    for path in folder.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_size if path.is_file() else 0
    return total


def puts(stack: contextlib.ExitStack, folder: Path, args: argparse.Namespace) -> None:
    """Prints the ratios of puts and CPU with an archive to those without."""
    nodes = start(stack, args.binary, args.engine, args.nodes, 1000)
    ids = [redis.from_url(f"redis://{node}").info("server")["process_id"] for node in nodes]
    bench = ["bench", "--node", ",".join(nodes), "--keys", "100000", "--workload", "put", "--clients", "64"]
    bench += ["--warmup", "0", "--seconds", str(args.seconds)]
    run(args.binary, *bench, "--fill")

    def ticks() -> int:
        # Unlike the threads' own counters, these include the threads that have ended.
        return sum(int(one) for pid in ids for one in Path(f"/proc/{pid}/stat").read_text().split()[13:15])

    def measure() -> tuple[float, float]:
        before, result = ticks(), run(args.binary, *bench)
        return result["ops_per_second"], (ticks() - before) / result["ops"]

    ratios = []
    for turn in range(args.rounds):
        first = measure() if turn % 2 else None
        run(args.binary, "archive", "start", str(folder / "archive"), "--node", nodes[0])
        await_now(args.binary, nodes[0])
        archived = measure()
        run(args.binary, "archive", "stop", "--node", nodes[0])
        shutil.rmtree(folder / "archive")
        plain = first or measure()
        ratios.append((archived[0] / plain[0], archived[1] / plain[1]))
    for name, column in zip(("puts per second", "CPU per put"), zip(*ratios, strict=True), strict=True):
        print(f"{name}: {statistics.median(column):.2f} ({min(column):.2f} to {max(column):.2f})")


def fill(address: str, keys: list[int], value_bytes: int) -> int:
    """Sets keys to values that cannot be compressed. Returns their bytes."""
    store = redis.from_url(f"redis://{address}", socket_timeout=600)
    for first in range(0, len(keys), 1000):
        store.mset({b"%016d" % key: random.randbytes(value_bytes) for key in keys[first : first + 1000]})
    return len(keys) * (KEY_BYTES + value_bytes)


def local(stack: contextlib.ExitStack, folder: Path, nodes: int, args: argparse.Namespace) -> str:
    """Starts an empty store, and returns an address."""
    stack.callback(shutil.rmtree, folder)
    options = ["--engine", args.engine, "--nodes", str(nodes), "--dir", str(folder), "--port", "0"]
    ready = next(one for one in events(stack, [args.binary, "local", *options]) if one["event"] == "ready")
    return str(ready["nodes"][0]["resp"])


def redis_server(stack: contextlib.ExitStack, folder: Path) -> str:
    """Starts a Redis that loads the folder's file, and returns its address."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = str(free.getsockname()[1])
    command = ["redis-server", "--bind", "127.0.0.1", "--port", port, "--save", ""]
    server = stack.enter_context(subprocess.Popen(command, cwd=folder, stdout=subprocess.PIPE))
    stack.callback(server.kill)
    next(line for line in server.stdout or [] if b"Ready to accept" in line)
    return f"127.0.0.1:{port}"


def restore(folder: Path, args: argparse.Namespace) -> None:
    """Prints the uploads for each byte of clients, and the times of restores."""
    keys, place = list(range(args.megabytes * 10**6 // (KEY_BYTES + args.value_bytes))), folder / "archive"
    with contextlib.ExitStack() as stack:
        node = local(stack, folder / "lost", 3, args)
        run(args.binary, "archive", "start", str(place), "--node", node)
        await_now(args.binary, node)
        written = fill(node, keys, args.value_bytes) + fill(node, random.sample(keys, len(keys)), args.value_bytes)
        await_now(args.binary, node)
    print(f"uploads for each byte of clients: {size(place) / written:.2f}", flush=True)
    with contextlib.ExitStack() as stack:
        node = redis_server(stack, folder)
        fill(node, keys, args.value_bytes)
        redis.from_url(f"redis://{node}", socket_timeout=600).save()
    for nodes in (1, 3) * args.rounds:
        with contextlib.ExitStack() as stack:
            begin = time.monotonic()
            redis_server(stack, folder)
            loaded = time.monotonic() - begin
        with contextlib.ExitStack() as stack:
            node = local(stack, folder / "new", nodes, args)
            result = run(args.binary, "restore", str(place), "--node", node)
            if result.get("restored") != len(keys):
                raise SystemExit(f"the restore has failed: {result}")
            took = result["seconds"]
            print(f"restore into {nodes}: {took:.1f} s, Redis {loaded:.1f} s, ratio {took / loaded:.1f}", flush=True)


def main() -> None:
    """Runs one part."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("part", choices=["puts", "restore"])
    parser.add_argument("--engine", default="raft")
    parser.add_argument("--nodes", type=int, default=3, help="for puts")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=4)
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--value-bytes", type=int, default=1000)
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bench-")))
        if args.part == "puts":
            puts(stack, folder, args)
        else:
            restore(folder, args)


if __name__ == "__main__":
    main()
