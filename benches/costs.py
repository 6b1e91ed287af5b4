#!/usr/bin/env python3
"""Compares the cost of every command with Redis', pipelined on one node. It prints the worst first, and exits with 1 if one is too dear.

Each case of `costs.txt` runs on keys of 10 elements, on keys of 10,000, and on the small keys beside 400,000 others.
Those are in database 0, and the cases in database 1. The cost is the CPU of the whole process. Redis has `appendfsync always`.
With `--modules` it runs the cases of `costs-modules.txt` instead, in database 0.
"""

import argparse
import contextlib
import hashlib
import itertools
import json
import re
import shlex
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from cold import free_address
from pipelines import connect, encode, events

# The elements of a key, and the other keys in the store.
SHAPES = {"small": (10, 0), "large key": (10_000, 0), "large store": (10, 400_000)}
END = b"$10\r\nend-of-run\r\n"
# A command may take this many times Redis' CPU, and then this much more.
TIMES, MORE_US = 5, 5
# Its cost may grow this many times as much as Redis'. That is the logarithm of 10,000 to the base 10.
GROWTH = 4
# Other work on the machine only adds to a cost, so the least one counts. All cases get the first passes, and the shown ones all.
FIRST_PASSES, PASSES = 2, 8


@dataclass
class Case:
    """A line of `costs.txt`, and the microseconds and log bytes of Quorate and Redis in each shape."""

    line: str
    costs: dict[str, list[tuple[float, float]]] = field(default_factory=dict)

    def commands(self, *, is_redis: bool) -> list[str]:
        """The commands for a server."""
        return self.line.removeprefix("! ").split(" ~ ")[-1 if is_redis else 0].split(" ; ")

    def share(self, shape: str) -> float:
        """The part of its allowance that it takes."""
        (own, _), (redis, _) = self.costs[shape]
        return own / (TIMES * redis + MORE_US * len(self.commands(is_redis=False)))

    def growth(self, shape: str) -> float:
        """How many times as much its cost grows as Redis'. A lead on the small shape does not count against it."""
        (own, _), (redis, _) = self.costs[shape]
        (own_small, _), (redis_small, _) = self.costs["small"]
        return own / max(own_small, redis_small) / max(redis / redis_small, 1)

    def badness(self) -> float:
        """Above 1, it is too dear."""
        return max(max(self.share(shape), self.growth(shape) / GROWTH) for shape in self.costs)


def key_of(maker: str) -> str:
    """The key that a line makes."""
    return next(word for word in maker.split() if word.islower() and word not in ("group", "reader"))


class Server:
    """A process, and a connection to it."""

    def __init__(self, stack: contextlib.ExitStack, binary: str, folder: str = "", nodes: int = 1, options: Sequence[str] = ()) -> None:
        folder = folder or stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bench-"))
        self.is_redis, self.folder = Path(binary).name == "redis-server", folder
        if self.is_redis:
            self.address = free_address()
            options = [*options, "--bind", "127.0.0.1", "--port", self.address.split(":")[1], "--dir", folder, "--save", "", "--appendonly", "yes"]
            options += ["--appendfsync", "always", "--auto-aof-rewrite-percentage", "0"]
            process = stack.enter_context(subprocess.Popen([binary, *options], stdout=subprocess.DEVNULL))
            stack.callback(process.kill)
            self.pid: int = process.pid
        else:
            local = events(stack, [binary, "local", f"--nodes={nodes}", f"--dir={folder}/store", "--port=0", *options])
            node = next(one for one in local if one["event"] == "ready")["nodes"][0]
            self.address, self.pid, self.debug = node["resp"], node["pid"], node["debug"]
        self.values: dict[str, bytes] = {}
        for _ in range(600):
            with contextlib.suppress(ConnectionError):
                self.socket = stack.enter_context(connect(self.address))
                # Quorate knows this command once it has its feature level, and Redis takes it once it has loaded.
                self.socket.sendall(encode(b"DIGEST", b"absent"))
                if self.socket.recv(1000) == b"$-1\r\n":
                    self.ask("HELLO 3")
                    return
            time.sleep(0.05)
        sys.exit(f"{binary} does not start")

    def encoded(self, command: str) -> bytes:
        """Encodes a command, and fills in its values."""
        return encode(*(re.sub(rb"{(\w+)}", lambda name: self.values[name[1].decode()], word.encode()) for word in shlex.split(command)))

    def send(self, requests: bytes, *, keeps: bool = True) -> bytes:
        """Sends a pipeline, and returns its replies, or only their end."""
        sender = threading.Thread(target=self.socket.sendall, args=(requests + encode(b"ECHO", b"end-of-run"),))
        sender.start()
        replies = bytearray()
        while not replies.endswith(END):
            if not keeps:
                del replies[: -len(END)]
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
            replies += self.socket.recv(1 << 20) or sys.exit(f"the connection has ended after {requests[:80]!r}")
        sender.join()
        return bytes(replies[: -len(END)])

    def ask(self, *commands: str) -> bytes:
        """Returns the replies to some commands."""
        return self.send(b"".join(map(self.encoded, commands)))

    def cpu_us(self, pause: float = 0.001) -> float:
        """The CPU time of all its threads."""
        # The system adds a thread's time when that thread stops running.
        time.sleep(pause)
        return time.clock_gettime(~self.pid << 3 | 2) * 1e6

    def settle(self, pause: float = 0.001) -> None:
        """Waits for the work that earlier commands have left to the background, such as freeing a flushed store."""
        while self.cpu_us() + 3e5 * pause < self.cpu_us(pause):
            time.sleep(0.02)

    def log_bytes(self) -> int:
        """The bytes that it has written to its log."""
        if self.is_redis:
            size = re.search(rb"aof_current_size:(\d+)", self.ask("INFO persistence"))
        else:
            with urllib.request.urlopen(f"{self.debug}/metrics") as metrics:
                size = re.search(rb"\nquorate_journal_bytes_total\S* (\d+)", metrics.read())
        return int(size[1]) if size else 0

    def make(self, makers: list[str], size: int) -> None:
        """Runs the lines that make keys."""
        requests = []
        for line in makers:
            numbers = [str(number) for number in range(1, size + 1 if line[0] == "+" else 2)]
            command, _, element = line[2:].removesuffix("]").partition(" [")
            if element:
                words = " ".join([command, *(element.replace("{n}", number) for number in numbers)])
                requests.append(encode(*words.encode().split()))
            elif line[0] == "+":
                requests += [encode(*command.replace("{n}", number).encode().split()) for number in numbers]
            else:
                requests.append(self.encoded(command))
        self.send(b"".join(requests), keeps=False)

    def remake(self, makers: list[str], case: Case, size: int) -> None:
        """Makes the keys of a case again, because it may have changed them."""
        keys = {key_of(line) for line in makers} & set(case.line.split()[1:]) | {"k", "result"}
        self.ask(f"DEL {' '.join(keys)}")
        self.make([line for line in makers if key_of(line) in keys], size)

    def prepare(self, makers: list[str], size: int, others: int, database: int) -> None:
        """Gives the store its shape."""
        functions = "".join(f"redis.register_function{{function_name='f{number}', callback=get, flags={{'no-writes'}}}}\n" for number in range(size // 10 + 1))
        script = f"--{'-' * 10 * size}\nreturn redis.call('get', KEYS[1])"
        values = {"size": size, "half": size // 2, "text": "0123456789" * 10 * size, "script": script}
        values["digest"] = hashlib.sha1(script.encode()).hexdigest()
        values["library"] = f"#!lua name=costs\nlocal function get(keys) return redis.call('get', keys[1]) end\n{functions}"
        numbers = list(range(1, size + 1))
        members = {f"m{number}": {"n": number, "name": f"name{number}"} for number in numbers}
        document = {"text": values["text"], "list": numbers, "members": members, "number": 5, "flag": True}
        values |= {"numbers": json.dumps(numbers), "document": json.dumps(document), "patch": '{"extra":1}', "word": '"ab"'}
        self.values = {name: str(value).encode() for name, value in values.items()}
        self.ask("SELECT 0", "FLUSHALL")
        for first in range(0, others, 10_000):
            self.send(encode(b"MSET", *(word for key in range(first, first + 10_000) for word in (b"key:%d" % key, b"value"))))
        self.ask(f"SELECT {database}")
        self.make(makers, size)
        for name, command in [("dump", "DUMP hash"), ("libraries", "FUNCTION DUMP")]:
            self.values[name] = self.ask(command).partition(b"\r\n")[2][:-2]
        # A thread that builds an index never stops, so only a longer pause shows its time.
        self.settle(0.02)

    def subscribe(self, prefix: str, size: int) -> None:
        """Subscribes to many channels and patterns, or unsubscribes."""
        for name, suffix in [(f"{prefix}SUBSCRIBE", b""), (f"S{prefix}SUBSCRIBE", b""), (f"P{prefix}SUBSCRIBE", b"*")]:
            self.send(encode(name.encode(), *(b"m%d%s" % (number, suffix) for number in range(size))), keeps=False)

    def measure(self, case: Case, seconds: float) -> tuple[float, float]:
        """Returns the microseconds and the log bytes of a case."""
        commands = case.commands(is_redis=self.is_redis)
        request = b"".join(map(self.encoded, commands))
        self.send(request, keeps=False)
        if self.send(request).startswith(b"-") != case.line.startswith("!"):
            sys.exit(f"{case.line}: unexpected reply {self.send(request)[:200]!r}")
        runs: list[float] = []
        count, logged, sent = 4, self.log_bytes(), 0
        while len(runs) < 2:
            self.settle()
            before = self.cpu_us()
            self.send(request * count, keeps=False)
            spent, sent = self.cpu_us() - before, sent + count
            if spent >= seconds * 1e6 or count >= 4096:
                runs.append(spent / count)
            else:
                count = min(4096, count * 8, int(count * 1.5e6 * seconds / spent))
        return min(runs), (self.log_bytes() - logged) / sent


def check_complete(server: Server, lines: list[str]) -> None:
    """Exits if a command of Quorate's table has no line."""
    names = set(re.findall(r"\$\d+\r\n(\S+)\r\n", server.ask("COMMAND LIST").decode()))
    covered = {name.lower() for line in lines if line[0] == "-" for name in line.split()}
    words = [line.removeprefix("! ").lower().split() for line in lines if line[0] not in "+=-"]
    cases = {"|".join(command[:count]) for command in words for count in (1, 2)}
    missing = [name for name in names - cases - covered if name.split("|")[0] not in covered and not name.endswith("|help")]
    if missing:
        sys.exit(f"costs.txt has no line for {', '.join(sorted(missing))}")


def report(cases: list[Case], shown: int) -> None:
    """Prints the dearest cases."""
    print(f"{'µs, and log bytes':<50}" + "".join(f"{shape + ': Quorate, Redis':>32}" for shape in cases[0].costs) + "  allowance")
    for case in sorted(cases, key=Case.badness, reverse=True)[:shown]:
        cells = (f"{own[0]:>10.1f}{redis[0]:>8.1f}{own[1]:>7.0f}{redis[1]:>7.0f}" for own, redis in case.costs.values())
        print(f"{case.line[:49]:<50}{''.join(cells)}{case.badness():>9.2f}")
    ratios = sorted(own[0] / redis[0] for case in cases for own, redis in case.costs.values())
    print(f"{len(cases)} cases, {sum(case.badness() > 1 for case in cases)} too dear. ", end="")
    print(f"Times Redis' CPU: median {statistics.median(ratios):.2f}, {sum(ratio > 3 for ratio in ratios)} of {len(ratios)} above 3.")


def main() -> None:
    """Measures all cases in all shapes."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("quorate")
    parser.add_argument("redis")
    parser.add_argument("--only", default="", help="a regular expression for the cases")
    parser.add_argument("--shapes", default=",".join(SHAPES))
    parser.add_argument("--shown", type=int, default=40)
    parser.add_argument("--seconds", type=float, default=0.01, help="the CPU time of one run")
    parser.add_argument("--modules", nargs="+", default=[], help="the paths of rejson.so and redisearch.so")
    parser.add_argument("--between-writes", action="store_true", help="put a SET between the repetitions of each case")
    args = parser.parse_args()
    files = [(Path(__file__).parent / name).read_text().splitlines() for name in ("costs.txt", "costs-modules.txt")]
    lists = [[line for line in file if line and line[0] != "#"] for file in files]
    lines = lists[bool(args.modules)]
    makers = [line for line in lines if line[0] in "+="]
    cases = [Case(line) for line in lines if line[0] not in "+=-" and re.search(args.only, line)]
    if args.between_writes:
        cases = [Case(" ~ ".join(f"{part} ; SET written v" for part in case.line.split(" ~ "))) for case in cases]
    with contextlib.ExitStack() as stack:
        modules = [word for path in args.modules for word in ("--loadmodule", path)]
        servers = [Server(stack, args.quorate), Server(stack, args.redis, options=modules)]
        check_complete(servers[0], [*lists[0], *lists[1]])
        # A checkpoint may last for both runs of a case, so all are measured again later. Redis rewrites no file here either.
        chosen = cases
        for number, shape in itertools.product(range(PASSES), args.shapes.split(",")):
            if number == FIRST_PASSES and chosen is cases:
                chosen = sorted(cases, key=Case.badness, reverse=True)[: args.shown]
            (size, others), is_whole = SHAPES[shape], False
            for case in chosen:
                print(f"\r\x1b[K{shape}: {case.line[:60]}" * sys.stderr.isatty(), end="", file=sys.stderr)
                costs = []
                for server in servers:
                    if not is_whole:
                        server.prepare(makers, size, others, 0 if args.modules else 1)
                    listens = re.match(r"\w*(SUB|PUB)", case.line)
                    if listens:
                        server.subscribe("", size)
                    costs.append(server.measure(case, args.seconds))
                    if listens:
                        server.subscribe("UN", size)
                    server.remake(makers, case, size)
                case.costs[shape] = list(map(min, costs, case.costs.get(shape, costs)))
                is_whole = not re.match(r"FLUSH|FUNCTION FLUSH|SCRIPT FLUSH", case.line)
    report(cases, args.shown)
    sys.exit(any(case.badness() > 1 for case in cases))


if __name__ == "__main__":
    main()
