#!/usr/bin/env python3
"""Measures three large jobs. It exits with 1 if a command fails or gives a wrong result.

- `memory`: the resident bytes for each of a million small collections after a restart, beside Redis.
- `history`: BullMQ trims a million completed jobs. Then it prints the log bytes of a job, and the jobs a second.
- `bitmap`: 1,000 `SETBIT` a second on 200 MB, through a snapshot, a move, a backup and its restore.

Needs the package redis in PYTHONPATH, and for `history` bullmq in NODE_PATH.
"""

import argparse
import contextlib
import importlib
import os
import random
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from costs import Server
from pipelines import encode

redis: Any = importlib.import_module("redis")
WORKER = Path(__file__).parent / "queues" / "worker.mjs"
COLLECTIONS = {
    "hash": b"HSET user:%d name n%d age 42 city Berlin plan free visits %d",
    "hash whose fields expire": b"HSETEX login:%d EX 99999 FIELDS 5 name n%d age 42 city Berlin plan free visits %d",
    "hash with one field": b"HSET last:%d %d %d",
    "set": b"SADD tags:%d red green blue t%d u%d",
    "set of numbers": b"SADD ids:%d 1 2 3 %d 9%d",
    "set of long numbers": b"SADD posts:%d 1612345678901234567 1698765432109876543 1723456789012345678 175%016d 179%016d",
    "sorted set": b"ZADD top:%d 1 ann 2 bob 3.5 eve %d kim 5 u%d",
    "list": b"RPUSH seen:%d home cart help p%d q%d",
}


def client(server: Server) -> Any:
    """A client of the library, which does not retry."""
    return redis.Redis.from_url(f"redis://{server.address}", retry=None, socket_timeout=120)


def fill(server: Server, count: int, commands: Callable[[int], Iterable[bytes]]) -> None:
    """Sends the commands for each number."""
    for first in range(0, count, 10_000):
        if b"\n-" in (replies := server.send(b"".join(one for number in range(first, min(first + 10_000, count)) for one in commands(number)))):
            sys.exit(f"the store cannot be filled: {replies[replies.find(b'-') :][:200]!r}")


def wait(what: str, is_done: Callable[[], bool]) -> float:
    """Returns the seconds until something is so."""
    begin = time.perf_counter()
    while not is_done():
        if time.perf_counter() > begin + 300:
            sys.exit(f"waited in vain for {what}")
        time.sleep(0.05)
    return time.perf_counter() - begin


def resident(binary: str, command: bytes, count: int) -> tuple[float, int]:
    """Returns the resident bytes for each key after a restart, and what MEMORY USAGE says."""
    with tempfile.TemporaryDirectory(prefix="quorate-bench-") as folder:
        with contextlib.ExitStack() as stack:
            fill(Server(stack, binary, folder), count, lambda number: [encode(*(command % ((number,) * 3)).split())])
        with contextlib.ExitStack() as stack:
            server = Server(stack, binary, folder)
            store = client(server)
            wait("the keys", lambda: bool(store.dbsize() == count))
            # The allocator returns free pages within 10 s.
            time.sleep(12)
            pages = int(Path(f"/proc/{server.pid}/statm").read_text().split()[1])
            return pages * os.sysconf("SC_PAGESIZE") / count, store.memory_usage((command % ((count - 1,) * 3)).split()[1])


def memory(args: argparse.Namespace) -> None:
    """Compares the memory of small collections."""
    for name, command in COLLECTIONS.items():
        with ThreadPoolExecutor() as pool:
            runs = [pool.submit(resident, binary, command, args.count) for binary in (args.quorate, args.redis)]
        (own, own_said), (peer, peer_said) = (run.result() for run in runs)
        print(f"{name}: {own:.0f} bytes, Redis {peer:.0f}: {own / peer:.2f}. MEMORY USAGE says {own_said}, Redis {peer_said}", flush=True)


def history(args: argparse.Namespace) -> None:
    """Runs BullMQ with a long history."""
    with contextlib.ExitStack() as stack:
        server = Server(stack, args.quorate, nodes=3)
        store, done = client(server), Path(stack.enter_context(tempfile.NamedTemporaryFile()).name)
        job = b"name job data {} opts {} timestamp 1 processedOn 2 finishedOn 3 returnvalue null atm 1".split()
        fill(server, args.count, lambda n: [encode(b"HSET", b"bull:mail:%d" % n, *job), encode(b"ZADD", b"bull:mail:completed", b"%d" % n, b"%d" % n)])
        store.set("bull:mail:id", args.count)
        environment = os.environ | {"REDIS_URL": f"redis://{server.address}", "JOBS_FILE": str(done), "JOBS_KEPT": "1000"}
        for _ in range(8):
            subprocess.run(["node", WORKER, "put"], env=environment, check=True)
        worker = stack.enter_context(subprocess.Popen(["node", WORKER, "work"], env=environment))
        stack.callback(worker.terminate)
        seconds = wait("1,000 jobs", lambda: done.stat().st_size > 1100)
        if (kept := store.zcard("bull:mail:completed")) != 1000 or store.dbsize() > 1100:
            sys.exit(f"{kept} jobs and {store.dbsize()} keys are kept")
        jobs, logged = done.stat().st_size, server.log_bytes()
        time.sleep(10)
        jobs, logged = done.stat().st_size - jobs, server.log_bytes() - logged
        print(f"the history and 1,100 jobs took {seconds:.1f} s. Then {jobs / 10:.0f} jobs a second, with {logged / jobs:.0f} log bytes each")


class Setter(threading.Thread):
    """Sets 1,000 random bits a second, ten in a pipeline. After a stall it catches up."""

    def __init__(self, store: Any, bits: bytearray) -> None:
        super().__init__(daemon=True)
        self.store, self.bits = store, bits
        self.offsets: list[int] = []
        self.waited_max = 0.0
        self.stops = threading.Event()
        self.begin = time.perf_counter()

    def run(self) -> None:
        """Compares each reply with the bit that was there."""
        while not self.stops.wait(0.01):
            before, pipeline = time.perf_counter(), self.store.pipeline(transaction=False)
            offsets = random.sample(range(8 * len(self.bits)), int(1000 * (before - self.begin)) - len(self.offsets))
            for offset in offsets:
                pipeline.setbit("days", offset, 1)
            if pipeline.execute() != [self.bits[offset // 8] >> 7 - offset % 8 & 1 for offset in offsets]:
                return
            set_bits(self.bits, offsets)
            self.offsets += offsets
            self.waited_max = max(self.waited_max, time.perf_counter() - before)

    def step(self, name: str, work: Callable[[], object]) -> None:
        """Prints how the writes fare during some work."""
        begin, count, self.waited_max = time.perf_counter(), len(self.offsets), 0.0
        work()
        time.sleep(1)
        if not self.is_alive():
            sys.exit(f"a SETBIT has failed or was wrong during the {name}")
        seconds = time.perf_counter() - begin
        print(f"{name}: {seconds:.1f} s, {(len(self.offsets) - count) / seconds:.0f} a second, longest wait {self.waited_max * 1000:.0f} ms", flush=True)


def set_bits(bits: bytearray, offsets: list[int]) -> None:
    """Does what SETBIT does."""
    for offset in offsets:
        bits[offset // 8] |= 128 >> offset % 8


def read(store: Any) -> bytes:
    """Reads the bitmap in parts."""
    return b"".join(store.getrange("days", start, start + 3_999_999) for start in range(0, store.strlen("days"), 4_000_000))


def bitmap(args: argparse.Namespace) -> None:
    """Edits a long string while the store handles it whole."""
    with contextlib.ExitStack() as stack:
        server = Server(stack, args.quorate, nodes=3, options=["--groups=2", f"--engine={args.engine}"])
        store, first = client(server), random.randbytes(200 * args.count)
        for start in range(0, len(first), 1_000_000):
            store.setrange("days", start, first[start : start + 1_000_000])
        setter, backup = Setter(client(server), bytearray(first)), f"{stack.enter_context(tempfile.TemporaryDirectory())}/backup"
        setter.start()

        def snapshots() -> int:
            return int(store.info("persistence")["rdb_saves"])

        def snapshot() -> None:
            before = snapshots()
            wait("snapshots", lambda: bool(store.set("{days}filler", first[:1_000_000])) and snapshots() > before + 1)

        def run(*words: str) -> None:
            subprocess.run([args.quorate, *words], check=True, stdout=subprocess.DEVNULL)

        def moves() -> None:
            for change in ("leave 1", "join 1", "leave 2", "join 2"):
                run("shards", *change.split(), "--node", server.address, "--dir", f"{server.folder}/store")

        setter.step("calm", lambda: time.sleep(2))
        setter.step("snapshot", snapshot)
        setter.step("moves", moves)
        before = len(setter.offsets)
        setter.step("backup", lambda: run("backup", "--node", server.address, "--out", backup))
        copy = Server(stack, args.quorate)
        setter.step("restore", lambda: run("restore", "--node", copy.address, backup))
        setter.stops.set()
        setter.join()
        # The backup has the writes up to one moment.
        restored, expected = read(client(copy)), bytearray(first)
        missing = (at for at, offset in enumerate(setter.offsets) if not restored[offset // 8] & 128 >> offset % 8)
        moment = next(missing, len(setter.offsets))
        set_bits(expected, setter.offsets[:moment])
        if read(store) != setter.bits or moment < before or restored != expected:
            sys.exit("the bits are wrong")
        print(f"all bits are right after {len(setter.offsets)} writes, and in the restore after {moment}")


def main() -> None:
    """Runs one job."""
    jobs = {job.__name__: job for job in (memory, history, bitmap)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("job", choices=jobs)
    parser.add_argument("quorate")
    parser.add_argument("--redis", default="redis-server")
    parser.add_argument("--engine", default="paxos")
    parser.add_argument("--count", type=int, default=1_000_000, help="the collections, the jobs, or the bitmap's bytes by 200")
    args = parser.parse_args()
    jobs[args.job](args)


if __name__ == "__main__":
    main()
