#!/usr/bin/env python3
"""Overloads a store with crowds of clients, while one more client sends a `SET` at a time. It exits with 1 after an error or an election.

A store is a binary of Quorate, or `redis-server`. Each gets a control group for each node, so this needs the right to create those.
`LOAD:CLIENTS` changes a load's clients, and `+` runs loads together. The arguments of the loads in `LONG_REPLIES` do not tell that their
replies have 8 to 10 MB. Those in `SPANNING` are for stores with several groups.
"""

import argparse
import contextlib
import json
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path
from typing import Any

from cold import Server, free_address, own_cgroup
from pipelines import connect, encode, events

SCRIPT = "for i = 1, 200 do redis.call('hincrby', KEYS[1], i, 1) end"
TRANSACTION = ["MULTI", "INCR c:__key__", "INCR c:__key__", "EXEC"]
LOADS: dict[str, tuple[int, list[str]]] = {
    "pipelines": (200, ["--pipeline=1000"]),
    "scripts": (2000, [f'--command=EVAL "{SCRIPT}" 1 h:__key__', "--keys=200"]),
    "values": (500, ["--command=SET v:__key__ __value__", "--value-size=500000", "--keys=100"]),
    "ranges": (1000, ["--command=LRANGE list 0 -1"]),
    "transactions": (2000, [*(f"--command={command}" for command in TRANSACTION), "--keys=200"]),
}
SPANNING: dict[str, tuple[int, list[str]]] = {
    "hot": (200, ["--pipeline=100", "--keys=200"]),
    "gets": (200, ["--pipeline=1000", "--workload=get"]),
    "fetches": (2000, [f"--command=MGET {' '.join(['__key__'] * 50)}"]),
}
UNNAMED = "EVAL \"return redis.call('zrange', 'names', 0, -1)\" 0"
LONG_REPLIES: dict[str, tuple[int, list[str]]] = {
    "keys": (100, ["--command=KEYS 0*"]),
    "lexical": (100, ["--command=ZRANGEBYLEX names - +"]),
    "pending": (100, ["--command=XREADGROUP GROUP group reader STREAMS stream 0"]),
    "unnamed": (100, [f"--command={UNNAMED}"]),
    "geographic": (100, ["--command=GEOSEARCH places FROMLONLAT 0 0 BYRADIUS 1 km"]),
    "piped": (20, ["--command=EVAL \"return redis.call('zrange', KEYS[1], 0, -1)\" 1 names", "--pipeline=8"]),
    "items": (100, [f"--command={command}" for command in ("MULTI", "INCR c:__key__", "LINDEX items 0", "EXEC")]),
    "queued": (100, [f"--command={command}" for command in ("MULTI", UNNAMED, "EXEC")]),
}


class Store:
    """The servers of a store, and their debug endpoints."""

    def __init__(self, stack: contextlib.ExitStack, args: argparse.Namespace, binary: str) -> None:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-bench-")))
        args.logs = args.logs or folder
        self.binary, self.folder = binary, folder
        self.servers: list[Server] = []
        self.debug: list[str] = []
        if Path(binary).name == "redis-server":
            address = free_address()
            options = ["--bind", "127.0.0.1", "--port", address.split(":")[1], "--dir", str(folder), "--appendonly", "yes"]
            self.servers.append(Server(stack, args, [binary, *options, "--appendfsync", "always"], address))
        else:
            self.found(stack, args, binary, folder)
        for server in self.servers:
            server.client()
        self.servers[0].client().rpush("list", *[b"v" * 1000] * 1000)
        self.servers[0].client().set("long", b"v" * 400_000)

    def found(self, stack: contextlib.ExitStack, args: argparse.Namespace, binary: str, folder: Path) -> None:
        """Makes the directories of a store, and starts its nodes."""
        with contextlib.ExitStack() as founding:
            shape = [f"--nodes={args.nodes}", *([f"--groups={args.groups}"] if args.groups else [])]
            local = [binary, "local", f"--engine={args.engine}", *shape, f"--dir={folder}/store", "--port=0"]
            ready = next(one for one in events(founding, local) if one["event"] == "ready")
        for number, node in enumerate(ready["nodes"], 1):
            config = folder / "store" / f"n{number}" / "node.toml"
            config.write_text(f"values_on_disk = {json.dumps(args.values_on_disk)}\n{config.read_text()}")
            self.servers.append(Server(stack, args, [binary, "node", "--config", str(config)], node["resp"]))
            self.debug.append(node["debug"].removeprefix("http://"))

    def add_names(self, database: int) -> None:
        """Writes 10 MB of names as keys, as a sorted set, as places and as the pending entries of a stream, and an item of 8 MB."""
        client = self.servers[0].client()
        for number in {0, database}:
            client.execute_command("SELECT", number)
            client.xgroup_create("stream", "group", mkstream=True)
        for first in range(0, 10_000, 100):
            names = [b"%01000d" % number for number in range(first, first + 100)]
            client.mset(dict.fromkeys(names, 1))
            client.zadd("names", dict.fromkeys(names, 0))
            client.geoadd("places", [word for name in names for word in (0, 0, name)])
            pipeline = client.pipeline(transaction=False)
            for name in names:
                pipeline.xadd("stream", {"name": name})
            pipeline.execute()
        client.xreadgroup("group", "reader", {"stream": ">"})
        client.rpush("items", b"v" * 8_000_000)

    def pages(self) -> list[str]:
        """The metrics of each node."""
        return [urllib.request.urlopen(f"http://{address}/metrics").read().decode() for address in self.debug]

    def metrics(self, name: str) -> list[float]:
        """The sum of a metric at each node."""
        return [sum(map(float, re.findall(rf"^quorate_{name}{{.*}} (\S+)$", page, re.MULTILINE))) for page in self.pages()]


def bench(args: argparse.Namespace, servers: list[Server], clients: int, options: list[str]) -> subprocess.Popen[bytes]:
    """Starts a load."""
    nodes = ",".join(server.address for server in servers)
    common = [f"--node={nodes}", f"--clients={clients}", f"--seconds={args.seconds}", "--json"]
    return subprocess.Popen([args.bench, "bench", *common, *options], stdout=subprocess.PIPE)


def stop_leader(stack: contextlib.ExitStack, args: argparse.Namespace, store: Store) -> list[Server]:
    """Arranges for the leader to get a signal in the middle of the run. Returns the other servers."""
    leads = store.metrics("group_leads")
    leader = store.servers.pop(leads.index(max(leads)))
    del store.debug[leads.index(max(leads))]
    timer = threading.Timer(args.seconds / 2, leader.process.send_signal, [signal.Signals[f"SIG{args.signal}"]])
    timer.start()
    stack.callback(timer.cancel)
    return store.servers


def join(stack: contextlib.ExitStack, args: argparse.Namespace, store: Store) -> Server:
    """Starts a further node."""
    address = free_address()
    command = [store.binary, "node", "--join", store.servers[0].address, f"--dir={store.folder}/joined", f"--listen-resp={address}"]
    return Server(stack, args, command, address)


def measure(args: argparse.Namespace, store: Store, loads: str) -> bool:
    """Runs loads together, and prints a line. Returns whether there was no error and no election."""
    with contextlib.ExitStack() as stack:
        servers = stop_leader(stack, args, store) if args.signal else store.servers
        if any(name in loads for name in LONG_REPLIES):
            store.add_names(int(args.sudden))
        changes, running = store.metrics("rsm_leader_changes_total"), []
        for name, _, clients in (load.partition(":") for load in loads.split("+")):
            if name == "unread":
                stack.enter_context(connect(servers[0].address)).sendall(encode(b"GET", b"long") * 2000)
            else:
                usual, options = (LOADS | SPANNING | LONG_REPLIES)[name]
                running.append(bench(args, servers, int(clients or usual), options))
        running.append(bench(args, servers, 1, ["--command=SET lock v"]))
        time.sleep(args.seconds / 4)
        if args.sudden:
            servers[0].client().swapdb(0, 1)
        joined = [join(stack, args, store)] if args.join else []
        time.sleep(args.seconds / 4)
        limits = [limit for page in store.pages() for limit in re.findall(r'^quorate_gateway_limited{.*by="(.*)"} 1', page, re.MULTILINE)]
        reports: list[Any] = [json.loads(one.communicate()[0]) for one in running]
        for server in joined:
            server.client()
        peak = max(server.memory() for server in servers + joined)
    time.sleep(1)
    elections = max((now - then for now, then in zip(store.metrics("rsm_leader_changes_total"), changes, strict=True)), default=0)
    names = [*(load for load in loads.split("+") if load != "unread"), "other client"]
    errors = {name: report["errors"] for name, report in zip(names, reports, strict=True) if report["errors"]}
    rates = " + ".join(f"{report['ops_per_second']:,}" for report in reports[:-1])
    other = reports[-1].get("command", dict.fromkeys(["p50_us", "p99_us", "max_us"], float("inf")))
    latencies = ", ".join(f"{name} {other[f'{name}_us'] / 1000:.0f} ms" for name in ("p50", "p99", "max"))
    print(
        f"{loads:<18} {rates:>8}/s; other client: {latencies};",
        f"limited by {', '.join(limits) or 'nothing'}; peak {peak} MiB; {elections:.0f} elections; errors: {errors or 'none'}",
        flush=True,
    )
    return not errors and (not elections or bool(args.signal) or args.join)


def main() -> None:
    """Runs each load on each store."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("stores", nargs="+")
    parser.add_argument("--bench", help="the binary that makes the loads; by default the first store")
    parser.add_argument("--loads", default=",".join([*LOADS, "+".join(LOADS)]), help="`unread` is a client that reads nothing")
    parser.add_argument("--engine", default="paxos")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--groups", type=int, default=0)
    parser.add_argument("--values-on-disk", action="store_true")
    parser.add_argument("--signal", choices=["KILL", "STOP"], help="for the leader, in the middle of each load")
    parser.add_argument("--join", action="store_true", help="a further node joins during each load, and may take leaderships over")
    parser.add_argument("--sudden", action="store_true", help="the replies of 10 MB are empty for the first quarter of each load")
    parser.add_argument("--seconds", type=float, default=30)
    parser.add_argument("--cgroup", default=own_cgroup(), help="a control group whose children can limit memory")
    parser.add_argument("--mebibytes", type=int, default=4096, help="the memory of each server")
    parser.add_argument("--logs", type=Path, help="a directory that keeps the servers' logs")
    args = parser.parse_args()
    args.bench = args.bench or args.stores[0]
    results = []
    for binary in args.stores:
        print(binary)
        for loads in args.loads.split(","):
            with contextlib.ExitStack() as stack:
                own = argparse.Namespace(**vars(args))
                results.append(measure(own, Store(stack, own, binary), loads))
    sys.exit(not all(results))


if __name__ == "__main__":
    main()
