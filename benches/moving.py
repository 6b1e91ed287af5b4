"""The servers, the load and the judge of import.sh."""

import atexit
import binascii
import json
import os
import random
import re
import socket
import subprocess
import sys
import tempfile
import threading
import time

import hiredis

READS = {
    b"string": ["GET"],
    b"list": ["LRANGE", 0, -1],
    b"set": ["SMEMBERS"],
    b"hash": ["HGETALL"],
    b"zset": ["ZRANGE", 0, -1, "WITHSCORES"],
    b"stream": ["XRANGE", "-", "+"],
}


def pack(command):
    args = (arg if type(arg) is bytes else str(arg).encode() for arg in command)
    return b"*%d\r\n" % len(command) + b"".join([b"$%d\r\n%b\r\n" % (len(a), a) for a in args])


class Connection:
    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port), 120)
        self.reader = hiredis.Reader()

    def all(self, commands):
        self.socket.sendall(b"".join(map(pack, commands)))
        replies = []
        while len(replies) < len(commands):
            reply = self.reader.gets()
            if reply is not False:
                replies.append(reply)
            elif data := self.socket.recv(1 << 20):
                self.reader.feed(data)
            else:
                raise ConnectionError
        return replies

    def ask(self, *command):
        return self.all([command])[0]


def spawn(*args, **options):
    process = subprocess.Popen([str(arg) for arg in args], **options)
    atexit.register(process.kill)
    return process


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def wait_until(condition):
    end = time.monotonic() + 300
    while time.monotonic() < end:
        try:
            if condition():
                return
        except OSError:
            pass
        time.sleep(0.02)
    raise TimeoutError


def timed(what, work):
    start = time.monotonic()
    result = work()
    print(f"  {what}: {time.monotonic() - start:.1f} s")
    return result


def peak_mib(process):
    with open(f"/proc/{process.pid}/status") as status:
        return int(re.search(r"VmHWM:\s*(\d+)", status.read())[1]) // 1024


class Redis:
    def __init__(self, work, *options, program="redis-server"):
        self.port, self.dir = free_port(), tempfile.mkdtemp(dir=work)
        self.args = [program, "--port", self.port, "--bind", "127.0.0.1", "--save", "", *options]
        self.args += ["--repl-diskless-sync-delay", 0, "--repl-backlog-size", "256mb"]
        self.start()

    def start(self):
        self.process = spawn(*self.args, cwd=self.dir, stdout=subprocess.DEVNULL)
        wait_until(lambda: isinstance(self.ask("DBSIZE"), int))

    def restart(self):
        self.process.kill()
        self.process.wait()
        self.start()

    def ask(self, *command):
        return Connection(self.port).ask(*command)


def start_cluster(work):
    buses = [free_port() for _ in range(3)]
    masters = [Redis(work, "--cluster-enabled", "yes", "--cluster-port", bus) for bus in buses]
    for at, master in enumerate(masters):
        master.ask("CLUSTER", "ADDSLOTS", *(s for s in range(16384) if s * 3 // 16384 == at))
        master.ask("CLUSTER", "MEET", "127.0.0.1", masters[0].port, buses[0])
    wait_until(lambda: all(b"state:ok" in m.ask("CLUSTER", "INFO") for m in masters))
    return masters


def send(connections, commands):
    """Sends each command to the master of its key, and returns the commands with their replies."""
    parts = [[] for _ in connections]
    for command in commands:
        slot = binascii.crc_hqx(command[1].encode(), 0) % 16384
        parts[slot * len(parts) // 16384].append(command)
    return [pair for c, part in zip(connections, parts) for pair in zip(part, c.all(part))]


def write(number, text):
    name, *rest = [
        ("APPEND", text),
        ("SET", text, "EX", 9000),
        ("INCR",),
        ("RPUSH", text, number),
        ("SADD", text, number),
        ("HSET", text, 1, "field", text),
        ("ZINCRBY", 1.5, text),
        ("XADD", "*", "field", text),
    ][number % 8]
    return (name, f"key:{number}", *rest)


def fill(masters, keys, command):
    connections = [Connection(master.port) for master in masters]
    for first in range(0, keys, 5000):
        send(connections, [command(n) for n in range(first, min(keys, first + 5000))])


class Load(threading.Thread):
    """2,000 writes a second until Redis refuses them. A tenth goes to one long list."""

    def __init__(self, masters, keys):
        super().__init__(daemon=True)
        self.masters, self.keys, self.acknowledged = masters, keys, []
        self.start()

    def run(self):
        start, sent, connections = time.monotonic(), 0, []
        while True:
            commands = [write(random.randrange(self.keys), f"w{sent + n}") for n in range(18)]
            commands += [("RPUSH", "queue", f"job{sent + n}") for n in range(2)]
            sent += len(commands)
            try:
                connections = connections or [Connection(m.port) for m in self.masters]
                results = send(connections, commands)
            except OSError:
                connections, results = [], []
            self.acknowledged += [c[2] for c, r in results if c[1] == "queue" and type(r) is int]
            if any("NOREPLICAS" in str(reply) for _, reply in results):
                return print(f"  load: {sent / (time.monotonic() - start):.0f} writes a second")
            time.sleep(max(0, start + sent / 2000 - time.monotonic()))


class Import:
    def __init__(self, *args):
        pipe = subprocess.PIPE
        self.process = spawn(*args, "--json", "--continue", stdin=pipe, stdout=pipe, text=True)

    def until(self, name):
        for line in self.process.stdout:
            event = json.loads(line)
            print("  ", line.strip())
            assert event["event"] != "difference"
            if event["event"] == name:
                return
        raise EOFError

    def switch(self):
        print(f"  peak memory of the import: {peak_mib(self.process)} MiB")
        print("switch", file=self.process.stdin, flush=True)
        self.until("switched")
        assert self.process.wait() == 0


def normal(kind, value):
    if kind == b"hash":
        return dict(zip(value[::2], value[1::2]))
    if kind == b"zset":
        return value[::2], [float(score) for score in value[1::2]]
    return sorted(value) if kind == b"set" else value


def judge(sources, copy):
    """Reads every key with its deadline on both sides, and returns the number of keys."""
    total = 0
    for source in sources:
        keys = source.ask("KEYS", "*")
        total += len(keys)
        for page in (keys[at : at + 2000] for at in range(0, len(keys), 2000)):
            kinds = source.all([("TYPE", key) for key in page])
            reads = [(READS[kind][0], key, *READS[kind][1:]) for kind, key in zip(kinds, page)]
            reads += [("PEXPIRETIME", key) for key in page]
            kinds += [None] * len(page)
            for read, kind, want, have in zip(reads, kinds, source.all(reads), copy.all(reads)):
                assert want == have or normal(kind, want) == normal(kind, have), (read, want, have)
    assert copy.ask("DBSIZE") == total
    return total


def kill_both(command, redis, store):
    for victim in ("import", "redis"):
        running = Import(*command)
        running.until("downloaded")
        wait_until(lambda: store.ask("DBSIZE") < redis.ask("DBSIZE") // 8)
        wait_until(lambda: store.ask("DBSIZE") > redis.ask("DBSIZE") // 4)
        print(f"  killing {victim} while loading")
        running.process.kill() if victim == "import" else redis.restart()
    running.until("interrupted")
    running.until("loaded")
    print("  killing redis while following")
    redis.restart()
    running.until("ready")
    print("  killing import while following")
    running.process.kill()


def beside_redis(redis, work):
    copy = ["redis-cli", "-p", str(redis.port), "--rdb", f"{work}/copy.rdb"]
    timed("redis-cli --rdb", lambda: subprocess.run(copy, check=True, capture_output=True))
    replica = Redis(work)
    replica.ask("REPLICAOF", "127.0.0.1", redis.port)
    timed("a replica", lambda: wait_until(lambda: b"link_status:up" in replica.ask("INFO")))
    print(f"  peak memory of the replica: {peak_mib(replica.process)} MiB")
    replica.process.kill()
    # An import refuses the switch if it has seen a replica that then vanishes.
    wait_until(lambda: b"connected_slaves:0" in redis.ask("INFO"))


def main(part, keys, quorate, nodes, work):
    keys, store = int(keys), Connection(int(nodes.rsplit(":")[-1]))
    options = ["--appendonly", "yes", "--appendfsync", "no"] if part == "killed" else []
    masters = start_cluster(work) if part == "cluster" else [Redis(work, *options)]
    command = [quorate, "import", f"redis://127.0.0.1:{masters[0].port}", "--node", nodes]
    if part == "gigabyte":
        fill(masters, keys, lambda n: ("SET", f"key:{n}", os.urandom(1000)))
        beside_redis(masters[0], work)
    else:
        fill(masters, keys, lambda n: write(n, os.urandom(16).hex()))
        fill(masters, keys // 10, lambda n: ("RPUSH", "queue", n))
        load = Load(masters, keys)
    if part == "killed":
        kill_both(command, masters[0], store)
    running = Import(*command)
    running.until("ready")
    running.until("following")
    running.switch()
    if part != "gigabyte":
        load.join()
        jobs = [job.decode() for job in store.ask("LRANGE", "queue", 0, -1)]
        assert len(set(jobs)) == len(jobs) and set(jobs) >= set(load.acknowledged)
        print(f"  {judge([Connection(m.port) for m in masters], store)} keys are equal")
    if part in ("single", "gigabyte"):
        back = Redis(work)
        export = [quorate, "export", "--dir", work, "--out", f"{back.dir}/dump.rdb"]
        timed("export", lambda: subprocess.run(export, check=True, capture_output=True))
        timed("Redis loads it", back.restart)
        print(f"  {judge([Connection(masters[0].port)], Connection(back.port))} keys came back")


if __name__ == "__main__":
    main(*sys.argv[1:])
