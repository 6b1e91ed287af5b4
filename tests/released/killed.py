#!/usr/bin/env python3
"""Makes the data directories of a release's stores that were killed in the middle of something.

    tests/released/killed.py BINARY tests/released/COMMIT

In the sharded stores each node has a group of its own. Stopping n2 then holds up the others' work, and their status shows that
before all are killed. n1 has that state in a checkpoint, and n3 in its log. `tests/processes/released.rs` opens the stores.
"""

import contextlib
import json
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

BINARY, OUT = Path(sys.argv[1]).resolve(), Path(sys.argv[2])
NODES = (1, 2, 3)
CLIENTS = 12
LOG_BYTES = 256 * 1024
TRANSFER = "redis.call('decr', KEYS[1]) redis.call('incr', KEYS[2]) return redis.call('incr', KEYS[3])"
SHARDING = "[sharding]\nshards = 9\nshardmaster = [1, 2, 3]\n" + "".join(
    f"[[sharding.groups]]\ngroup = {node}\nnodes = [{node}]\n" for node in NODES
)


class Client:
    """A Redis connection. An error reply raises OSError, like a closed connection."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.file = self.socket.makefile("rb")

    def send(self, *words: object) -> None:
        self.socket.sendall((f"*{len(words)}\r\n" + "".join(f"${len(str(word))}\r\n{word}\r\n" for word in words)).encode())

    def read(self) -> Any:
        line = self.file.readline()
        if line[:1] in (b"", b"-"):
            raise OSError(line)
        if line[:1] == b"*":
            return [self.read() for _ in range(int(line[1:]))]
        return self.file.read(int(line[1:]) + 2) if line[:1] == b"$" and line != b"$-1\r\n" else line

    def ask(self, *words: object) -> Any:
        self.send(*words)
        return self.read()


def wait(is_done: Callable[[], object]) -> None:
    for _ in range(3000):
        with contextlib.suppress(OSError):
            if is_done():
                return
        time.sleep(0.02)
    raise TimeoutError


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as held:
        return [held.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


class Store:
    """Three nodes."""

    def __init__(self, home: Path, engine: str, sharding: str) -> None:
        ports = iter(free_ports(9))
        self.resp, peer, self.debug = ({node: next(ports) for node in NODES} for _ in range(3))
        members = "".join(f'[[nodes]]\nnode = {n}\npeer = "127.0.0.1:{peer[n]}"\nresp = "127.0.0.1:{self.resp[n]}"\n' for n in NODES)
        # Journals reserve their space by this size.
        settings = f"log_bytes_max = {LOG_BYTES}\n"
        self.processes = {}
        for node in NODES:
            file = home / f"n{node}" / "node.toml"
            file.parent.mkdir()
            file.write_text(
                f'cluster_id = "killed"\nnode = {node}\ndir = "data"\nbootstrap = true\nengine = "{engine}"\n'
                f'listen_peer = "127.0.0.1:{peer[node]}"\nlisten_resp = "127.0.0.1:{self.resp[node]}"\n'
                f'listen_debug = "127.0.0.1:{self.debug[node]}"\n{settings}{members}{sharding}'
            )
            self.processes[node] = subprocess.Popen([BINARY, "node", "--config", file], cwd=file.parent, stdout=subprocess.DEVNULL)

    def http(self, node: int, path: str, body: bytes | None = None) -> Any:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.debug[node]}{path}", body, timeout=5) as response:
            return json.load(response)

    def group(self, node: int) -> Any:
        return self.http(node, "/debug/status")["groups"][-1]

    def figure(self, node: int, name: str) -> int:
        return dict(self.group(node)["figures"]).get(name, 0)

    def checkpoint(self) -> None:
        applied = self.group(1)["applied"]
        self.http(1, "/debug/checkpoint", b"")
        wait(lambda: self.group(1)["checkpointed"] >= applied)

    def stop_n2_when(self, is_held_up: Callable[[], bool]) -> None:
        """Stops n2 again and again, until that happens at the right moment."""
        for _ in range(200):
            self.processes[2].send_signal(signal.SIGSTOP)
            time.sleep(0.1)
            if is_held_up():
                return self.checkpoint()
            self.processes[2].send_signal(signal.SIGCONT)
            time.sleep(0.1)
        raise TimeoutError

    def kill(self) -> None:
        for process in self.processes.values():
            process.kill()
        for process in self.processes.values():
            process.wait()


@contextlib.contextmanager
def killed(name: str, engine: str, sharding: str = SHARDING) -> Iterator[Store]:
    """Runs a store, kills it at the end, and keeps its directories."""
    with tempfile.TemporaryDirectory() as home:
        store = Store(Path(home), engine, sharding)
        try:
            wait(lambda: all(Client(store.resp[node]).ask("MGET", *range(30)) for node in NODES))
            yield store
        finally:
            store.kill()
        shutil.rmtree(OUT / name, ignore_errors=True)
        for node in NODES:
            source, target = Path(home) / f"n{node}", OUT / name / f"n{node}"
            shutil.copytree(source / "data", target / "data")
            (target / "node.toml").write_text((source / "node.toml").read_text().replace("bootstrap = true", "bootstrap = false"))


def transfer(store: Store, number: int, acknowledged: list[int]) -> None:
    """Sends transactions, which run in batches, or scripts, which borrow their keys. The first failure ends it."""
    client, keys = Client(store.resp[1 + number % 3]), [f"{name}:{number}" for name in ("from", "to", "count")]
    with contextlib.suppress(OSError):
        while True:
            if number % 2:
                client.ask("EVAL", TRANSFER, 3, *keys)
            else:
                for words in (["MULTI"], ["DECR", keys[0]], ["INCR", keys[1]], ["INCR", keys[2]], ["EXEC"]):
                    client.ask(*words)
            acknowledged[number] += 1


def with_transfers(name: str, engine: str, interrupt: Callable[[Store], None]) -> None:
    acknowledged = [0] * CLIENTS
    with killed(name, engine) as store:
        client = Client(store.resp[1])
        for item in range(300):
            client.ask("SET", f"item:{item}", f"value {item}")
        threads = [threading.Thread(target=transfer, args=(store, number, acknowledged)) for number in range(CLIENTS)]
        for thread in threads:
            thread.start()
        wait(lambda: min(acknowledged) > 2)
        interrupt(store)
    for thread in threads:
        thread.join()
    (OUT / name / "acknowledged").write_text("".join(f"{count}\n" for count in acknowledged))


def in_transaction(store: Store) -> None:
    store.stop_n2_when(lambda: all(store.figure(1, name) + store.figure(3, name) for name in ("borrowed", "loans", "lent_keys")))


def in_move(store: Store) -> None:
    def move() -> None:
        with contextlib.suppress(OSError):
            client = Client(store.resp[3])
            for turn in range(10_000):
                client.ask("SHARDS", "MOVE", turn % 9, 1 + (turn // 9 + turn) % 3)
                time.sleep(0.02)

    threading.Thread(target=move, daemon=True).start()
    store.stop_n2_when(lambda: all(store.group(node)["shards"]["moving"] for node in (1, 3)))


def with_waiters() -> None:
    with killed("killed-waiters", "paxos", sharding="") as store:
        waiters = [Client(store.resp[node]) for node in (2, 3)]
        for waiter, key in zip(waiters, ("served", "idle"), strict=True):
            waiter.send("BLPOP", key, 0)
        wait(lambda: store.figure(1, "waiters") == 2)
        store.processes[2].send_signal(signal.SIGSTOP)
        Client(store.resp[1]).ask("RPUSH", "served", "job")
        assert (store.figure(1, "waiters"), store.figure(1, "parcels")) == (1, 1)
        store.checkpoint()


def with_huge_replies() -> None:
    with killed("killed-replies", "raft", sharding="") as store:
        client = Client(store.resp[1])
        # A gap takes no space on disk.
        client.ask("SETRANGE", "text", 1_999_999, "x")
        for words in [["MULTI"], ["SET", "mark", "written"]] + [["GET", "text"]] * 825:
            client.ask(*words)
        client.send("EXEC")
        # The memory of every node shows that it executes the transaction.
        pages = [Path(f"/proc/{process.pid}/statm") for process in store.processes.values()]
        wait(lambda: all(int(file.read_text().split()[1]) > 100_000 for file in pages))


with_transfers("killed-transaction", "paxos", in_transaction)
with_transfers("killed-move", "raft", in_move)
with_waiters()
with_huge_replies()
