#!/usr/bin/env python3
"""Runs the load that guides the optimizer in packaging/guided.sh. Code that it does not reach is optimized for size."""

import argparse
import contextlib
import subprocess

from pipelines import grow, start

KEY = "__rand_int__"
SCRIPT = """
local job = cjson.decode(ARGV[1])
for i = 1, 20 do job[tostring(i)] = string.format('%s:%d', job.name, i * 2) end
redis.call('HSET', KEYS[1], 'data', cmsgpack.pack(job))
return cjson.encode(cmsgpack.unpack(redis.call('HGET', KEYS[1], 'data')))
"""
COMMANDS = (
    ["-t", "incr,lpush,rpop,sadd,spop,hset,zadd,zpopmin,lrange_100,mset"],
    ["SET", f"cache:{KEY}", "value", "PX", "500"],
    ["MGET", f"key:{KEY}", f"key:{KEY}"],
    ["XADD", "stream", "MAXLEN", "~", "1000", "*", "field", KEY],
    ["PUBLISH", "channel", KEY],
    ["EVAL", SCRIPT, "1", f"job:{KEY}", '{"name": "mail"}'],
)


def run(*command: str) -> None:
    """Runs a program, and drops its output."""
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def load(binary: str, nodes: list[str]) -> None:
    """Sends each kind of load to a store."""
    bench = (binary, "bench", "--node", ",".join(nodes), "--keys", "100000", "--warmup", "0", "--seconds", "2")
    for workload in ("put", "get", "mixed"):
        for clients, pipeline in (("4", "1"), ("64", "1"), ("64", "16")):
            run(*bench, "--workload", workload, "--clients", clients, "--pipeline", pipeline)
    host, port = nodes[0].rsplit(":", 1)
    for command in COMMANDS:
        run("redis-benchmark", "-h", host, "-p", port, "-n", "3000", "-r", "100000", "-q", *command)


def main() -> None:
    """Loads a store of each engine, before and after it grows."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    binary = parser.parse_args().binary
    for engine in ("paxos", "raft"):
        print(f"training on {engine}", flush=True)
        with contextlib.ExitStack() as stack:
            nodes = start(stack, binary, engine, 3, 100_000)
            load(binary, nodes)
            grow(stack, binary, nodes, 4)
            load(binary, nodes)


if __name__ == "__main__":
    main()
