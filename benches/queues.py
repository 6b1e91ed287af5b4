#!/usr/bin/env python3
"""Measures job queues with their default names while their store grows, and on a store that has grown before.

Each job adds the next one, so the backlog keeps its length unless a job is lost. Needs `sidekiq`, the packages redis, rq
and celery in PYTHONPATH, and bullmq in NODE_PATH.
"""

import argparse
import contextlib
import importlib
import json
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from pipelines import grow, shards, start

redis: Any = importlib.import_module("redis")
WORKERS = Path(__file__).parent / "queues"
SIDEKIQ = """require 'sidekiq'
Redis.silence_deprecations = true if defined?(Redis.silence_deprecations)
Sidekiq.logger.level = :error
class Job
  include Sidekiq::Worker
  def perform = Job.perform_async && File.write(ENV['JOBS_FILE'], '.', mode: 'a')
end
Job.perform_async if ARGV == ['put']
"""
# Each library's list of waiting jobs, and the prefix of its jobs if the list has only their ids.
KEYS = {
    "bullmq": ("bull:mail:wait", "bull:mail:"),
    "rq": ("rq:queue:default", "rq:job:"),
    "celery": ("celery", ""),
    "sidekiq": ("queue:default", ""),
}


def command(library: str, role: str, folder: Path) -> list[str]:
    """The command that puts one job, or works."""
    if library == "sidekiq":
        (folder / "job.rb").write_text(SIDEKIQ)
        return ["ruby", f"{folder}/job.rb", role] if role == "put" else ["sidekiq", "-r", f"{folder}/job.rb"]
    if library == "bullmq":
        return ["node", f"{WORKERS}/worker.mjs", role]
    return [sys.executable, "-B", f"{WORKERS}/worker.py", library, role]


def multiply(store: Any, library: str, backlog: int) -> None:
    """Copies the only job under new ids, which is much quicker than the libraries."""
    waiting, prefix = KEYS[library]
    first = store.lindex(waiting, 0).decode()
    fields = store.hgetall(prefix + first)
    for done in range(1, backlog, 1000):
        ids, pipeline = [uuid.uuid4().hex for _ in range(min(1000, backlog - done))], store.pipeline(transaction=False)
        if prefix:
            for one in ids:
                pipeline.hset(prefix + one, mapping=fields)
        else:
            job = json.loads(first)
            names = [job["jid"]] * 2 if "jid" in job else [job["headers"]["id"], job["properties"]["delivery_tag"]]
            ids = [first.replace(names[0], one).replace(names[1], one) for one in ids]
        pipeline.rpush(waiting, *ids).execute()


@dataclass
class Worker:
    """A worker's process group, the nodes of its store, and the file whose length counts its jobs."""

    group: int
    nodes: list[str]
    done: Path

    def signal(self, number: int) -> None:
        """Signals all processes of the worker."""
        os.killpg(self.group, number)

    def take_turn(self) -> tuple[float, float]:
        """Works briefly, and stops. Returns the jobs per second, and all nodes' CPU ticks per job."""
        ids = [redis.from_url(f"redis://{node}").info("server")["process_id"] for node in self.nodes]

        def counters() -> tuple[float, int, int]:
            ticks = (int(part) for one in ids for part in Path(f"/proc/{one}/stat").read_text().split()[13:15])
            return time.monotonic(), self.done.stat().st_size, sum(ticks)

        self.signal(signal.SIGCONT)
        before = counters()
        time.sleep(0.5)
        seconds, jobs, ticks = (now - then for now, then in zip(counters(), before, strict=True))
        self.signal(signal.SIGSTOP)
        return max(1, jobs) / seconds, max(1, ticks) / max(1, jobs)


@contextlib.contextmanager
def working(library: str, nodes: list[str], args: argparse.Namespace) -> Iterator[Worker]:
    """Runs a worker on a backlog, and checks afterwards that no job is lost."""
    node, backlog = nodes[args.via], args.backlog
    with tempfile.TemporaryDirectory() as name:
        done, store = Path(name, "done"), redis.from_url(f"redis://{node}")
        done.touch()
        env = {**os.environ, "REDIS_URL": f"redis://{node}", "JOBS_FILE": str(done)}
        subprocess.run(command(library, "put", done.parent), env=env, check=True)
        multiply(store, library, backlog)
        with subprocess.Popen(command(library, "work", done.parent), env=env, start_new_session=True) as worker:
            try:
                while not done.stat().st_size and worker.poll() is None:
                    time.sleep(0.1)
                yield Worker(worker.pid, nodes, done)
            finally:
                os.killpg(worker.pid, signal.SIGCONT)
                worker.terminate()
        # An RQ worker that stops may leave a job in this second list, for its successor.
        if (left := sum(store.llen(KEYS[library][0] + end) for end in ("", ":intermediate"))) != backlog:
            failed = [store.hget(b"bull:mail:" + one, "failedReason") for one in store.zrange("bull:mail:failed", 0, 9)]
            details = f"; active: {store.llen('bull:mail:active')}, failed: {failed}" if library == "bullmq" else ""
            sys.exit(f"{library} has {left} of {backlog} jobs left on {len(nodes)} nodes{details}")


def compare(library: str, args: argparse.Namespace) -> None:
    """Prints a line for each size of the store. It takes turns with a store of three nodes, since a machine's speed drifts."""

    def report(case: str, worker: Worker) -> None:
        worker.signal(signal.SIGSTOP)
        turns = [(base.take_turn(), worker.take_turn()) for _ in range(args.turns)]
        worker.signal(signal.SIGCONT)
        rate = statistics.median(three[0] for three, _ in turns)
        jobs, cpu = (statistics.median(grown[at] / three[at] for three, grown in turns) for at in (0, 1))
        now = shards(args.binary, worker.nodes[0])
        families = [(one["patterns"], one["state"], one["group"], one["bytes"]) for one in now["families"]]
        sizes = {group["group"]: (group["shards"], group["bytes"]) for group in now["groups"]}
        print(f"{library}, {case}: {jobs:.2f} of {rate:.0f} jobs/s, {cpu:.2f} of the CPU", families, sizes)

    with contextlib.ExitStack() as outer:
        base = outer.enter_context(working(library, start(outer, args.binary, args.engine, 3, args.cache_keys), args))
        base.take_turn()
        with contextlib.ExitStack() as stack:
            nodes = start(stack, args.binary, args.engine, 3, args.cache_keys)
            with working(library, nodes, args) as worker:
                time.sleep(10)
                for count in (4, 6):
                    grow(stack, args.binary, nodes, count)
                    report(f"{count} nodes", worker)
        with contextlib.ExitStack() as stack:
            nodes = start(stack, args.binary, args.engine, 3, args.cache_keys)
            grow(stack, args.binary, nodes, 6)
            with working(library, nodes, args) as worker:
                time.sleep(args.settle)
                report(f"{args.settle} s after a start on 6 nodes", worker)


def main() -> None:
    """Compares each library with itself on three nodes."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--libraries", default=",".join(KEYS))
    parser.add_argument("--engine", default="raft")
    parser.add_argument("--backlog", type=int, default=200_000)
    parser.add_argument("--cache-keys", type=int, default=1000)
    parser.add_argument("--turns", type=int, default=13)
    parser.add_argument("--settle", type=int, default=45, help="the seconds that a queue gets on a store that has grown")
    parser.add_argument("--via", type=int, default=0, help="the worker's node, from 0")
    args = parser.parse_args()
    for library in args.libraries.split(","):
        compare(library, args)


if __name__ == "__main__":
    main()
