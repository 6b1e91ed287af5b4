#!/usr/bin/env python3
"""Moves money between accounts in pipelines of transactions and scripts, while nodes may stop. It exits with 1 if a promise is broken.

Every read of all accounts must sum to 0. Each transfer also counts itself, so one that is lost or applied twice shows.
"""

import argparse
import collections
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any, BinaryIO

from pipelines import connect, encode

ACCOUNTS = [b"account:%d" % number for number in range(40)]
SCRIPT = b"return {redis.call('decr', KEYS[1]), redis.call('incr', KEYS[2]), redis.call('incr', KEYS[3])}"


class RefusalError(Exception):
    """An error reply. It holds the error's code."""


def line_of(stream: BinaryIO) -> bytes:
    """Reads a whole line."""
    line = stream.readline()
    if not line.endswith(b"\r\n"):
        raise ConnectionResetError
    return line[:-2]


def reply(stream: BinaryIO) -> Any:
    """Reads a reply. All bulk strings are numbers here, and an absent one is 0."""
    line = line_of(stream)
    kind, text = line[:1], line[1:]
    if kind == b"-":
        raise RefusalError(text.split()[0].decode())
    if kind == b"*":
        return [reply(stream) for _ in range(int(text))]
    if kind == b"$":
        return 0 if text == b"-1" else int(line_of(stream))
    return int(text) if kind == b":" else text


def transfer(counter: bytes) -> list[bytes]:
    """Draws the commands of a transfer. The last one's reply ends with the count."""
    debit, credit = random.sample(ACCOUNTS, 2)
    if random.random() < 1 / 4:
        return [encode(b"EVAL", SCRIPT, b"3", debit, credit, counter)]
    return [encode(b"MULTI"), encode(b"DECR", debit), encode(b"INCR", credit), encode(b"INCR", counter), encode(b"EXEC")]


def work(nodes: list[str], number: int, end: float) -> collections.Counter[str]:
    """Runs one client, and returns how its transfers have ended."""
    outcomes: collections.Counter[str] = collections.Counter()
    # The last count that it has seen, and the transfers that may have counted besides.
    counter, count, unknown = b"counter:%d" % number, 0, 0
    while time.monotonic() < end:
        waiting: list[list[bytes]] = []
        try:
            with connect(random.choice(nodes)) as connection, connection.makefile("rb") as stream:
                connection.settimeout(30)
                while time.monotonic() < end:
                    waiting = [transfer(counter) for _ in range(random.choice([1, 2, 16]))]
                    connection.sendall(b"".join(command for one in waiting for command in one) + encode(b"MGET", *ACCOUNTS))
                    while waiting:
                        found = [reply(stream) for _ in waiting[0]][-1][-1]
                        if not count < found <= count + 1 + unknown:
                            sys.exit(f"{counter!r} is {found} after {count}, with {unknown} unknown transfers")
                        count, unknown, waiting = found, unknown - (found - count - 1), waiting[1:]
                        outcomes["done"] += 1
                    balances = reply(stream)
                    if sum(balances) != 0:
                        sys.exit(f"a read saw a part of a transfer: {balances}")
        except (OSError, RefusalError) as error:
            unknown += len(waiting)
            outcomes[str(error) if isinstance(error, RefusalError) else "disconnected"] += len(waiting)
            time.sleep(0.05)
    return outcomes


def main() -> None:
    """Prints how the transfers have ended."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("nodes", help="HOST:PORT,...")
    parser.add_argument("--clients", type=int, default=8)
    parser.add_argument("--seconds", type=float, default=40)
    args = parser.parse_args()
    end = time.monotonic() + args.seconds
    with ThreadPoolExecutor(args.clients) as pool:
        outcomes = sum(pool.map(lambda number: work(args.nodes.split(","), number, end), range(args.clients)), collections.Counter[str]())
    print(", ".join(f"{count} {name}" for name, count in outcomes.most_common()))
    sys.exit(None if outcomes["done"] else "no transfer was done")


if __name__ == "__main__":
    main()
