#!/usr/bin/env python3
"""Measures searches on one node, beside Redis with its search module and beside Kvrocks, if those are given.

A cell is the median time of one client's query in µs, or for a load the documents a second. The servers take turns.
"""

import argparse
import array
import contextlib
import functools
import importlib
import itertools
import random
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from typing import Any

from cold import free_address

redis = importlib.import_module("redis")

DIMENSIONS = 384
TURNS, TURN_SECONDS = 5, 0.1
# Each matches about ten documents, however many there are. `{n}` is a random document's number, and `{t}` a tenth of it.
QUERIES = {
    "a tag": "@group:{{g{t}}}",
    "a range": "@n:[{n} {m}]",
    "a common tag and a range": "@kind:{{k1}} @n:[{n} {m}]",
    "a rare and a common word": "w{t} usual",
}


def start(stack: contextlib.ExitStack, command: Callable[[str, int], list[str]]) -> Any:
    """Starts a server, given its directory and port, and returns a client."""
    folder, port = stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bench-")), int(free_address().split(":")[1])
    process = subprocess.Popen(command(folder, port), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    stack.callback(process.wait)
    stack.callback(process.terminate)
    client, deadline = redis.Redis(port=port, protocol=2, socket_timeout=600), time.monotonic() + 30
    while True:
        try:
            client.execute_command("JSON.DEL", "absent")
        except redis.RedisError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)
        else:
            return client


def load(client: Any, numbers: range, fields: Callable[[int], dict[str, Any]], prefix: str) -> float:
    """Stores hashes, and returns how many a second."""
    began = time.monotonic()
    for first in range(0, len(numbers), 2000):
        pipeline = client.pipeline(transaction=False)
        for number in numbers[first : first + 2000]:
            pipeline.hset(f"{prefix}{number}", mapping=fields(number))
        pipeline.execute()
    return len(numbers) / (time.monotonic() - began)


def row(name: str, clients: dict[str, Any], query: Callable[[], list[Any]]) -> None:
    """Prints each server's median. One that refuses the query gets a dash."""
    times: dict[str, list[float]] = {server: [] for server in clients}
    for _, (server, client) in itertools.product(range(TURNS), clients.items()):
        end = time.monotonic() + TURN_SECONDS
        with contextlib.suppress(redis.ResponseError):
            while time.monotonic() < end:
                words, began = query(), time.perf_counter()
                if client.execute_command(*words)[0] > 0:
                    times[server].append(time.perf_counter() - began)
    cells = (f"{statistics.median(own) * 1e6:,.0f}" if own else "–" for own in times.values())
    print(f"| {name} |", " | ".join(cells), "|", flush=True)


def selective(template: str, documents: int) -> list[Any]:
    number = random.randrange(documents - 10)
    return ["FT.SEARCH", "plain", template.format(n=number, m=number + 9, t=number // 10)]


def plain(number: int) -> dict[str, Any]:
    return {"group": f"g{number // 10}", "kind": f"k{number % 2}", "n": number, "text": f"usual w{number // 10}"}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate")
    parser.add_argument("--modules", nargs="+", default=[], help="the paths of rejson.so and redisearch.so, for `redis-server`")
    parser.add_argument("--kvrocks", help="the path of kvrocks, which gets only the first 100,000 documents")
    parser.add_argument("--vectors", type=int, default=100_000)
    args = parser.parse_args()
    with contextlib.ExitStack() as stack:
        local = [args.quorate, "local", "--nodes", "1"]
        clients = {"Quorate": start(stack, lambda folder, port: [*local, "--dir", folder, "--port", str(port - 1)])}
        if args.modules:
            modules = [word for path in args.modules for word in ("--loadmodule", path, *(["TIMEOUT", "0"] * ("search" in path)))]
            clients["Redis"] = start(stack, lambda folder, port: ["redis-server", "--dir", folder, "--port", str(port), "--save", "", *modules])
        if args.kvrocks:
            clients["Kvrocks"] = start(stack, lambda folder, port: [args.kvrocks, "--dir", folder, "--port", str(port)])
        print("| query |", " | ".join(clients), "|\n|---|" + "--:|" * len(clients))
        for name, client in clients.items():
            schema = "group TAG kind TAG n NUMERIC" + " text TEXT" * (name != "Kvrocks")
            client.execute_command(*f"FT.CREATE plain ON HASH PREFIX 1 p: SCHEMA {schema}".split())
        for numbers in (range(100_000), range(100_000, 1_000_000)):
            loaded = {name: client for name, client in clients.items() if name != "Kvrocks" or numbers.start == 0}
            rates = (f"{load(client, numbers, plain, 'p:'):,.0f}" for client in loaded.values())
            print(f"| loading up to {numbers.stop:,}, a second |", " | ".join(rates), "|")
            for name, template in QUERIES.items():
                row(f"{name}, among {numbers.stop:,}", loaded, functools.partial(selective, template, numbers.stop))
        print(f"The index takes {float(clients['Quorate'].ft('plain').info()['total_index_memory_sz_mb']):.0f} MiB.")

        # Kvrocks has only an approximate search of vectors.
        clients.pop("Kvrocks", None)
        pool = array.array("f", (random.gauss(0, 1) for _ in range(args.vectors + DIMENSIONS)))
        for client in clients.values():
            shape = f"VECTOR FLAT 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE"
            client.execute_command(*f"FT.CREATE vectors ON HASH PREFIX 1 v: SCHEMA v {shape}".split())
            load(client, range(args.vectors), lambda number: {"v": pool[number : number + DIMENSIONS].tobytes()}, "v:")
        probe = ["PARAMS", 2, "v", pool[:DIMENSIONS].tobytes(), "DIALECT", 2, "NOCONTENT"]
        name = f"the 10 nearest of {args.vectors:,} vectors of {DIMENSIONS} dimensions"
        row(name, clients, lambda: ["FT.SEARCH", "vectors", "*=>[KNN 10 @v $v]", *probe])


if __name__ == "__main__":
    main()
