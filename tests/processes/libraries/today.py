"""Runs the newest redis-py with its cache, and valkey-glide, against a store. Prints a line for each."""

import asyncio
import sys
import time

import glide
from redis.cache import CacheConfig

import redis

HOST, PORT = sys.argv[1].rsplit(":", 1)


def cached_reads() -> None:
    """A cached value is served without a command, until another client changes it."""
    reader = redis.Redis(HOST, int(PORT), protocol=3, cache_config=CacheConfig())
    writer = redis.Redis(HOST, int(PORT))
    writer.set("cached", "old")
    deadline = time.monotonic() + 20

    def gets() -> int:
        return int(writer.info("commandstats").get("cmdstat_get", {}).get("calls", 0))

    while True:
        before = gets()
        assert reader.get("cached") == b"old"
        if gets() == before:
            break
        assert time.monotonic() < deadline, "nothing is cached"
    assert writer.set("cached", "new", ifeq="old")
    while reader.get("cached") != b"new":
        assert time.monotonic() < deadline, "the cache stays stale"
    assert writer.hsetex("fields", "a", "1", ex=100) == 1
    assert writer.hgetdel("fields", "a") == [b"1"]
    assert writer.delex("cached", ifdeq=writer.digest("cached")) == 1


async def with_glide() -> None:
    """Valkey's own client connects, and uses Valkey's options."""
    config = glide.GlideClientConfiguration([glide.NodeAddress(HOST, int(PORT))], request_timeout=20_000)
    client = await glide.GlideClient.create(config)
    await client.set("glide", "old")
    assert await client.set("glide", "new", conditional_set=glide.OnlyIfEqual("old")) == "OK"
    assert await client.hsetex("fields", {"a": "1"}, expiry=glide.ExpirySet(glide.ExpiryType.SEC, 100)) == 1
    assert (await client.httl("fields", ["a"]))[0] > 0
    assert await client.invoke_script(glide.Script("return server.call('get', KEYS[1])"), ["glide"]) == b"new"
    batch = glide.Batch(is_atomic=True).zadd("board", {"a": 1}).zscan("board", "0", no_scores=True)
    assert await client.exec(batch, raise_on_error=True) == [1, [b"0", [b"a"]]]
    await client.close()


cached_reads()
print("ok redis-py")
asyncio.run(with_glide())
print("ok valkey-glide")
