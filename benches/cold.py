#!/usr/bin/env python3
"""Measures nodes with `values_on_disk`, each in a control group that limits its memory. It needs the right to create those.

`survive` fills three nodes, and compares every value after `kill -9` of all, a lost disk and a fourth node.
`rejoin` measures how long one of three nodes takes to catch up under steady writes, after a lost disk and after a restart.
`compare` runs one node beside Kvrocks, with every write synced. `hot` runs one beside a node that keeps all values in memory.
"""

import argparse
import contextlib
import functools
import importlib
import itertools
import json
import random
import re
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from pipelines import events, shards

redis: Any = importlib.import_module("redis")
NOISE = random.Random(1).randbytes(1 << 24)
ITEM_BYTES = 200
BATCH = 100
# A run that repeated the keys of the last one would find them all in a cache.
SEEDS = itertools.count()
Command = tuple[Any, ...]


class Server:
    """A process in a control group of its own, below `--cgroup`."""

    def __init__(self, stack: contextlib.ExitStack, args: argparse.Namespace, command: list[str], address: str) -> None:
        self.command, self.address = command, address
        self.group = Path(tempfile.mkdtemp(prefix="quorate-", dir=args.cgroup))
        stack.callback(self.group.rmdir)
        limit = next(name for name in ("memory.max", "memory.limit_in_bytes") if (self.group / name).exists())
        (self.group / limit).write_text(str(args.mebibytes << 20))
        self.log = stack.enter_context((args.logs / f"{address}.log").open("a"))
        self.start()
        stack.callback(self.kill)

    def start(self) -> None:
        """Starts the process."""
        enter = ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', str(self.group)]
        self.process = subprocess.Popen([*enter, *self.command], stdout=self.log, stderr=self.log)

    def kill(self) -> None:
        """Kills the process."""
        self.process.kill()
        self.process.wait()

    def memory(self, name: str = "VmHWM") -> int:
        """A figure of its memory, in MiB. Fails if the process has ended."""
        if self.process.poll() is not None:
            sys.exit(f"{self.address} has ended with {self.process.returncode}")
        return int(Path(f"/proc/{self.process.pid}/status").read_text().split(f"{name}:")[1].split()[0]) >> 10

    def client(self) -> Any:
        """Waits until the server answers a read. Returns a client that leaves replies as they are."""
        client = redis.from_url(f"redis://{self.address}", protocol=2, socket_timeout=None)
        client.response_callbacks.clear()
        while True:
            with contextlib.suppress(redis.RedisError):
                client.get("absent")
                return client
            self.memory()
            time.sleep(0.05)


def free_address() -> str:
    """An address on which nothing listens."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"


def nodes(stack: contextlib.ExitStack, args: argparse.Namespace, folder: Path, count: int, *, is_cold: bool = True) -> list[Server]:
    """Founds a store, and starts its nodes with the setting."""
    with contextlib.ExitStack() as founding:
        local = [args.binary, "local", f"--engine={args.engine}", f"--nodes={count}", f"--dir={folder}", "--port=0"]
        ready = next(one for one in events(founding, local) if one["event"] == "ready")
    servers = []
    for number, node in enumerate(ready["nodes"], 1):
        config = folder / f"n{number}" / "node.toml"
        config.write_text(f"values_on_disk = {json.dumps(is_cold)}\n{config.read_text()}")
        servers.append(Server(stack, args, [args.binary, "node", "--config", str(config)], node["resp"]))
    return servers


def value(number: int, size: int) -> bytes:
    """A value that cannot be compressed, and that no other number has."""
    start = number * 1_000_003 % (len(NOISE) - size)
    return NOISE[start : start + size - 8] + number.to_bytes(8)


def strings(count: int, size: int) -> Iterator[tuple[list[Command], Command, Any]]:
    """Yields writes, each time with the read that checks them and its reply."""
    for number in range(count):
        key, text = b"key%013d" % number, value(number, size)
        yield [("SET", key, text)], ("GET", key), text


def collections(total: int) -> Iterator[tuple[list[Command], Command, Any]]:
    """Like `strings`. Each type has one collection of half its bytes. The others have 1 MB, 20 KB and 4 KB."""
    # Streams take their items in fours.
    numbers, share = itertools.count(), total // 5 // ITEM_BYTES // 24 * 4
    lengths = [3 * share] + [length for length in (5000, 100, 20) for _ in range(share // length)]
    for (name, length), kind in itertools.product(enumerate(lengths), ("hash", "list", "set", "zset", "stream")):
        key = f"{kind}:{name}"
        for first in range(0, length, BATCH):
            places = range(first, min(first + BATCH, length))
            items = [value(next(numbers), ITEM_BYTES) for _ in places]
            pairs = list(itertools.chain(*zip(places, items, strict=True)))
            if kind == "hash":
                yield [("HSET", key, *pairs)], ("HMGET", key, *places), items
            elif kind == "list":
                yield [("RPUSH", key, *items)], ("LRANGE", key, first, places[-1]), items
            elif kind == "set":
                yield [("SADD", key, *items)], ("SMISMEMBER", key, *items), [1] * len(items)
            elif kind == "zset":
                yield [("ZADD", key, *pairs)], ("ZRANGE", key, first, places[-1]), items
                yield [], ("ZRANK", key, items[0]), first
            else:
                entries = [[b"%d-1" % at, items[at - first : at - first + 4]] for at in places[::4]]
                yield [("XADD", key, at, *fields) for at, fields in entries], ("XRANGE", key, first, places[-1]), entries
        size = {"hash": "HLEN", "list": "LLEN", "set": "SCARD", "zset": "ZCARD", "stream": "XLEN"}[kind]
        yield [], (size, key), length // 4 if kind == "stream" else length


def send(server: Server, data: Iterable[tuple[list[Command], Command, Any]], *, checks: bool) -> None:
    """Writes the data, or checks it, in pipelines. Any error ends the run."""
    pipeline, rest = server.client().pipeline(transaction=False), iter(data)
    for first in rest:
        batch = [first, *itertools.islice(rest, 255 if first[1][0] == "GET" else 15)]
        for writes, read, _ in batch:
            for command in [read] if checks else writes:
                pipeline.execute_command(*command)
        if pipeline.execute() != [reply for _, _, reply in batch] and checks:
            sys.exit(f"{server.address} has a wrong value at or after {first[1][:2]}")


def wipe(server: Server) -> None:
    """Removes a node's data."""
    config = Path(server.command[-1])
    shutil.rmtree(config.parent / re.findall(r'^dir = "(.*)"', config.read_text(), re.MULTILINE)[0])


def catch_up(args: argparse.Namespace, server: Server, peer: Server) -> None:
    """Starts a node, and waits until the store could do without its peer."""
    server.start()
    while subprocess.run([args.binary, "may-stop", "--node", peer.address], capture_output=True, check=False).returncode:
        server.memory()
        time.sleep(1)


def survive(stack: contextlib.ExitStack, args: argparse.Namespace, folder: Path) -> None:
    """Prints the time and the nodes' peak memory for each step."""
    servers = nodes(stack, args, folder / "local", 3)
    parts = {
        "strings": functools.partial(strings, args.strings * 10**6 // 4096, 4096),
        "collections": functools.partial(collections, args.collections * 10**6),
    }

    @contextlib.contextmanager
    def step(name: str) -> Iterator[None]:
        begin = time.monotonic()
        yield
        print(f"| {name} | {time.monotonic() - begin:.1f} | {[one.memory() for one in servers]} |", flush=True)

    print("| step | s | peak memory since the start, MiB |\n|---|--:|--:|")
    for name, data in parts.items():
        with step(f"write the {name}"):
            send(servers[0], data(), checks=False)
        with step("restart all"):
            for action in (Server.kill, Server.start, Server.client):
                for server in servers:
                    action(server)
    with step("replace a lost disk"):
        servers[2].kill()
        wipe(servers[2])
        catch_up(args, servers[2], servers[0])
    with step("add a fourth node"):
        address = free_address()
        join = [args.binary, "node", "--join", servers[0].address, f"--dir={folder}/n4", f"--listen-resp={address}"]
        servers.append(Server(stack, args, join, address))
        servers[3].client()
        shards(args.binary, servers[0].address, "divide")
    for name, data in parts.items():
        with step(f"compare the {name}"):
            send(servers[2], data(), checks=True)


def bench(args: argparse.Namespace, server: Server, **options: Any) -> Any:
    """Runs `quorate bench`, and returns its report."""
    options = {"node": server.address, "clients": 64, "seconds": args.seconds, "warmup": 1, "seed": next(SEEDS)} | options
    command = [args.binary, "bench", "--json", *(f"--{name.replace('_', '-')}={one}" for name, one in options.items())]
    report = json.loads(subprocess.run(command, check=True, capture_output=True).stdout)
    if report["errors"] or report["missing"]:
        sys.exit(f"the load has failed: {report}")
    return report


def medians(runs: list[Callable[[], float]]) -> list[int]:
    """Lets the runs take three turns."""
    return [round(statistics.median(one)) for one in zip(*([run() for run in runs] for _ in range(3)), strict=True)]


def compare(stack: contextlib.ExitStack, args: argparse.Namespace, folder: Path) -> None:
    """Prints the operations a second of both servers."""
    address, keys = free_address(), args.strings * 10**6 // args.value_bytes
    settings = {
        "port": address.split(":")[1],
        "dir": folder / "kvrocks",
        "workers": args.workers,
        "rocksdb.write_options.sync": "yes",
        "rocksdb.block_cache_size": args.mebibytes // 4,
        "rocksdb.write_buffer_size": args.mebibytes // 16,
    }
    (folder / "kvrocks.conf").write_text("".join(f"{name} {one}\n" for name, one in settings.items()))
    servers = [*nodes(stack, args, folder / "local", 1), Server(stack, args, [args.kvrocks, "-c", f"{folder}/kvrocks.conf"], address)]
    for server in servers:
        client, rest = server.client(), strings(keys, args.value_bytes)
        while batch := {read[1]: text for _, read, text in itertools.islice(rest, (1 << 20) // args.value_bytes)}:
            client.mset(batch)
    print("| load | Quorate | Kvrocks |\n|---|--:|--:|")
    for workload, skew in itertools.product(("get", "put"), (1, 10)):
        load = {"workload": workload, "keys": keys, "skew": skew, "value_size": args.value_bytes}
        ours, theirs = medians([functools.partial(rate, args, server, **load) for server in servers])
        print(f"| {workload}, skew {skew} | {ours} | {theirs} |", flush=True)
    print(f"| peak memory, MiB | {servers[0].memory()} | {servers[1].memory()} |")
    servers[0].kill()
    begin = time.monotonic()
    servers[0].start()
    servers[0].client()
    print(f"A restart takes {time.monotonic() - begin:.1f} s. The node then has {servers[0].memory('RssAnon')} MiB for {keys} keys.")


def rate(args: argparse.Namespace, server: Server, **options: Any) -> float:
    """The operations a second."""
    return float(bench(args, server, **options)["ops_per_second"])


def rejoin(stack: contextlib.ExitStack, args: argparse.Namespace, folder: Path) -> None:
    """Prints the time until a node has caught up, the puts a second meanwhile, and the nodes' peak memory."""
    servers = nodes(stack, args, folder / "local", 3)
    send(servers[0], collections(args.collections * 10**6), checks=False)
    puts = functools.partial(rate, args, servers[0], workload="put", keys=args.strings * 10**6 // 4096, value_size=4096, warmup=0)
    print(f"With all nodes: {medians([puts])[0]} puts a second", flush=True)
    for name in ("lost disk", "restart"):
        servers[2].kill()
        if name == "lost disk":
            wipe(servers[2])
        rates, begin = [puts()], time.monotonic()
        waiter = threading.Thread(target=catch_up, args=(args, servers[2], servers[0]), daemon=True)
        waiter.start()
        while waiter.is_alive():
            rates.append(puts())
        seconds, peaks = time.monotonic() - begin, [one.memory() for one in servers]
        print(f"{name}: {seconds:.0f} s, {statistics.mean(rates):.0f} puts a second, at least {min(rates):.0f}, {peaks} MiB", flush=True)
    send(servers[2], collections(args.collections * 10**6), checks=True)


def hot(stack: contextlib.ExitStack, args: argparse.Namespace, folder: Path) -> None:
    """Prints the speed and the latency of keys that fit the memory."""
    servers = [*nodes(stack, args, folder / "cold", 1), *nodes(stack, args, folder / "plain", 1, is_cold=False)]
    keys, load = args.strings * 10**6 // args.value_bytes, {"keys": 10_000, "value_size": args.value_bytes}
    for server, count in zip(servers, (keys, load["keys"]), strict=True):
        send(server, strings(count, args.value_bytes), checks=False)

    def p99(*, beside_cold: bool) -> float:
        others = {"workload": "get", "keys": keys if beside_cold else load["keys"], "clients": 16, "rate": 2000}
        reader = threading.Thread(target=bench, args=(args, servers[0]), kwargs=others)
        reader.start()
        report = bench(args, servers[0], workload="get", rate=10_000, **load)
        reader.join()
        return float(report["get"]["p99_us"])

    print("p99 in µs, beside other hot reads and beside cold ones:", medians([functools.partial(p99, beside_cold=one) for one in (False, True)]))
    for workload in ("get", "put"):
        runs: list[Callable[[], float]] = [functools.partial(rate, args, one, workload=workload, **load) for one in servers]
        print(f"{workload}s a second, with and without the setting:", medians(runs))


def own_cgroup() -> str:
    """The directory of this process' control group for memory."""
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    return f"/sys/fs/cgroup/memory{groups['memory']}" if "memory" in groups else f"/sys/fs/cgroup{groups['']}"


def main() -> None:
    """Runs one part."""
    parts = {"survive": survive, "rejoin": rejoin, "compare": compare, "hot": hot}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("part", choices=parts)
    parser.add_argument("--engine", default="raft")
    parser.add_argument("--cgroup", default=own_cgroup(), help="a control group whose children can limit memory")
    parser.add_argument("--mebibytes", type=int, default=512, help="the memory of each server")
    parser.add_argument("--strings", type=int, default=5000, help="in MB")
    parser.add_argument("--collections", type=int, default=2000, help="in MB")
    parser.add_argument("--value-bytes", type=int, default=4096, help="for `compare` and `hot`")
    parser.add_argument("--seconds", type=float, default=3)
    parser.add_argument("--kvrocks", default="kvrocks")
    parser.add_argument("--workers", type=int, default=32, help="the threads of Kvrocks, each of which waits for its sync")
    parser.add_argument("--logs", type=Path, help="a directory that keeps the servers' logs")
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bench-")))
        args.logs = args.logs or folder
        parts[args.part](stack, args, folder)


if __name__ == "__main__":
    main()
