#!/usr/bin/env python3
"""Moves a large collection of each type to another group while it gets 1,000 writes a second. Needs the package redis."""

import argparse
import contextlib
import importlib
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from pipelines import events, shards

redis: Any = importlib.import_module("redis")
# The command that adds an item of 100 bytes, and the one that counts the items.
TYPES = {
    "list": ("RPUSH key item", "LLEN"),
    "hash": ("HSET key number item", "HLEN"),
    "sorted set": ("ZADD key number item", "ZCARD"),
    "stream": ("XADD key * field item", "XLEN"),
}
FILL = "for number = ARGV[1] + 0, ARGV[2] - 1 do local item = string.rep('0', 94) .. number redis.call({}) end"
# The old group deletes its files after the move, which may hold up writes too.
SECONDS_AFTER = 2


def measure(binary: str, engine: str, kind: str, items: int) -> tuple[float, float]:
    """Returns the seconds of the move, and of the longest wait for a reply."""
    words, length = TYPES[kind][0].split(), TYPES[kind][1]
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bench-")) + "/local"
        options = ["--engine", engine, "--groups", "2", "--shards", "1", "--dir", folder, "--port", "0"]
        ready = next(one for one in events(stack, [binary, "local", *options]) if one["event"] == "ready")
        node = ready["nodes"][0]["resp"]
        store = redis.from_url(f"redis://{node}")
        script = FILL.format(", ".join(word if word in ("number", "item") else repr(word) for word in words))
        for first in range(0, items, 10_000):
            store.eval(script, 1, "key", first, min(items, first + 10_000))
        begun, count, longest = time.monotonic(), items, 0.0

        def move() -> float:
            shards(binary, node, "move", "s0", "g2", "--dir", folder)
            return time.monotonic()

        moved = stack.enter_context(ThreadPoolExecutor()).submit(move)
        while not moved.done() or time.monotonic() < moved.result() + SECONDS_AFTER:
            pipeline = store.pipeline(transaction=False)
            while count - items < 1000 * (time.monotonic() - begun):
                count += 1
                pipeline.execute_command(*({"number": count, "item": f"{count:0100}"}.get(one, one) for one in words))
            sent = time.monotonic()
            pipeline.execute()
            longest = max(longest, time.monotonic() - sent)
            time.sleep(0.004)
        if (found := store.execute_command(length, "key")) != count:
            sys.exit(f"the {kind} has {found} of {count} items")
        return moved.result() - begun, longest


def main() -> None:
    """Prints a line for each engine and type."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--items", type=int, default=1_000_000)
    args = parser.parse_args()
    for engine in ("paxos", "raft"):
        for kind in TYPES:
            seconds, longest = measure(args.binary, engine, kind, args.items)
            print(f"{engine}, {kind}: moved in {seconds:.1f} s, the longest write took {1000 * longest:.0f} ms")


if __name__ == "__main__":
    main()
