"""Tests common Redis libraries for Python: sessions, caches, locks, rate limiters.

python libraries.py single|cluster ADDRESS prints a line for each library.
"""

import asyncio
import sys
import time
import traceback
from unittest.mock import patch

HOST, PORT = sys.argv[2].rsplit(":", 1)
URL = f"redis://{HOST}:{PORT}"


def locks_of_redis_py():
    import redis
    from redis.exceptions import LockError, LockNotOwnedError

    client = redis.Redis(HOST, int(PORT))
    with client.lock("lock:a", timeout=10) as lock:
        assert lock.owned() and client.lock("lock:a").locked()
        assert not client.lock("lock:a").acquire(blocking=False)
        assert lock.extend(20) and client.pttl("lock:a") > 20_000
        assert lock.reacquire() and 9_000 < client.pttl("lock:a") <= 10_000
    assert client.exists("lock:a") == 0
    lost = client.lock("lock:b", timeout=0.05)
    assert lost.acquire()
    other = client.lock("lock:b", timeout=10)
    assert other.acquire(blocking_timeout=10), "a lock ends by itself"
    try:
        lost.release()
        raise AssertionError("it belongs to somebody else")
    except LockNotOwnedError:
        pass
    other.release()


def transactions_of_redis_py():
    import redis

    client = redis.Redis(HOST, int(PORT), decode_responses=True)
    client.set("count", 1)

    def double(pipe):
        current = int(pipe.get("count"))
        if current == 1:
            client.incr("count")
        pipe.multi()
        pipe.set("count", current * 2)

    assert client.transaction(double, "count") == [True]
    assert client.get("count") == "4", "the first try has failed, since somebody wrote meanwhile"
    script = client.register_script("return {KEYS[1], ARGV[1], redis.call('incr', KEYS[1])}")
    assert script(keys=["count"], args=["x"]) == ["count", "x", 5]
    with client.pipeline() as pipe:
        script(keys=["count"], args=["y"], client=pipe)
        pipe.get("count")
        assert pipe.execute() == [["count", "y", 6], "6"]
    client.set("scan:1", 1, ex=100)
    assert list(client.scan_iter("scan:*")) == ["scan:1"]


def sentinels_of_redis_py():
    import redis
    from redis.sentinel import Sentinel

    sentinel = Sentinel([(HOST, int(PORT))], min_other_sentinels=2)
    master = sentinel.discover_master("mymaster")
    assert redis.Redis(*master).role()[0] == b"master", master
    master = sentinel.master_for("mymaster", decode_responses=True)
    master.set("sentinel", 1)
    assert sentinel.slave_for("mymaster", decode_responses=True).get("sentinel") == "1"


def limits():
    from limits import parse, storage, strategies

    store = storage.storage_from_string(URL)
    assert store.check()
    for strategy in (strategies.FixedWindowRateLimiter, strategies.SlidingWindowCounterRateLimiter):
        limiter, limit = strategy(store), parse("3/minute")
        hits = [limiter.hit(limit, strategy.__name__, "user") for _ in range(5)]
        assert hits == [True] * 3 + [False] * 2, hits
        assert limiter.get_window_stats(limit, strategy.__name__, "user").remaining == 0
        limiter.clear(limit, strategy.__name__, "user")
        assert limiter.test(limit, strategy.__name__, "user")


def throttled():
    from throttled import RateLimiterType, Throttled, rate_limiter, store

    backend = store.RedisStore(server=URL)
    for kind in (RateLimiterType.FIXED_WINDOW, RateLimiterType.SLIDING_WINDOW, RateLimiterType.GCRA):
        throttle = Throttled(using=kind.value, quota=rate_limiter.per_min(3, burst=3), store=backend)
        # Its windows end at each full minute of the client's clock, so that clock stands still.
        with patch("time.time", return_value=time.time()):
            hits = [throttle.limit(f"user:{kind}").limited for _ in range(5)]
        assert hits == [False] * 3 + [True] * 2, (kind, hits)


def cachelib():
    from cachelib import RedisCache

    cache = RedisCache(HOST, int(PORT), key_prefix="cachelib:")
    assert cache.set("a", {"b": 1}, timeout=100) and cache.get("a") == {"b": 1}
    assert cache.add("a", 2) is False and cache.has("a")
    assert cache.set_many({"c": 1, "d": 2}) and cache.get_many("c", "d") == [1, 2]
    assert cache.inc("n", 3) == 3 and cache.dec("n") == 2
    assert cache.delete_many("c", "d") and cache.clear() and cache.get("a") is None


def flask():
    import flask
    import redis
    from flask_caching import Cache
    from flask_session import Session

    app = flask.Flask("shop")
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=redis.Redis(HOST, int(PORT)))
    Session(app)
    cache = Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": URL})
    rendered = []

    @app.get("/add")
    def add():
        flask.session["items"] = flask.session.get("items", 0) + 1
        return str(flask.session["items"])

    @app.get("/slow")
    @cache.cached(timeout=50)
    def slow():
        rendered.append(1)
        return "page"

    client = app.test_client()
    assert [client.get("/add").text for _ in range(3)] == ["1", "2", "3"]
    assert app.test_client().get("/add").text == "1"
    assert [client.get("/slow").text for _ in range(3)] == ["page"] * 3 and len(rendered) == 1


def django():
    import django
    from django.conf import settings

    backends = {
        "default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URL + "/1"},
        "other": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URL + "/2"},
    }
    settings.configure(CACHES=backends, SESSION_ENGINE="django.contrib.sessions.backends.cache")
    django.setup()
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import caches

    for name in backends:
        cache = caches[name]
        cache.set("a", {"b": [1]}, 100)
        assert cache.get("a") == {"b": [1]} and not cache.add("a", 1) and cache.touch("a", 50)
        cache.set_many({"c": 1, "d": 2})
        assert cache.get_many(["c", "d", "e"]) == {"c": 1, "d": 2}
        assert cache.incr("c", 5) == 6 and cache.get_or_set("f", lambda: 7) == 7
        cache.delete_many(["c", "d"])
        assert cache.get("c") is None
    other = caches["other"]
    assert other.ttl("a") > 40 and other.keys("*") and other.delete_pattern("f*") == 1
    with other.lock("job", timeout=5):
        pass
    session = SessionStore()
    session["user"] = 1
    session.save()
    assert SessionStore(session.session_key)["user"] == 1
    for name in backends:
        caches[name].clear()
        assert caches[name].get("a") is None


def aiocache():
    from aiocache import RedisCache
    from aiocache.lock import OptimisticLock, RedLock

    async def run():
        async with RedisCache(endpoint=HOST, port=int(PORT), namespace="aio") as cache:
            await cache.set("a", "1", ttl=100)
            assert await cache.get("a") == "1" and await cache.exists("a")
            assert await cache.expire("a", 50) and await cache.multi_set([("b", "2")])
            assert await cache.multi_get(["a", "b"]) == ["1", "2"]
            assert await cache.increment("n", 2) == 2
            async with RedLock(cache, "a", lease=2):
                pass
            async with OptimisticLock(cache, "a") as lock:
                await lock.cas("3")
            assert await cache.clear(namespace="aio")

    asyncio.run(run())


def dogpile():
    from dogpile.cache import make_region

    arguments = {"host": HOST, "port": int(PORT), "redis_expiration_time": 60, "distributed_lock": True}
    arguments["thread_local_lock"] = False
    region = make_region().configure("dogpile.cache.redis", expiration_time=30, arguments=arguments)
    made = []

    @region.cache_on_arguments()
    def square(number):
        made.append(number)
        return number * number

    assert [square(3), square(3), square(4)] == [9, 9, 16] and made == [3, 4]
    region.invalidate()
    assert region.get_multi(["x"])


def pottery():
    import redis
    from pottery import NextID, Redlock

    masters = {redis.Redis(HOST, int(PORT))}
    with Redlock(key="printer", masters=masters, auto_release_time=5) as lock:
        assert 0 < lock.locked() <= 5
        lock.extend()
        assert not Redlock(key="printer", masters=masters).acquire(blocking=False)
    numbers = NextID(key="tweets", masters=masters)
    assert next(numbers) + 1 == next(numbers)


def sherlock():
    import redis
    import sherlock

    sherlock.configure(backend=sherlock.backends.REDIS, client=redis.StrictRedis(HOST, int(PORT)), expire=5)
    lock = sherlock.Lock("door")
    assert lock.acquire() and lock.locked()
    assert not sherlock.Lock("door").acquire(blocking=False)
    lock.release()
    assert not lock.locked()


def clusters_of_redis_py():
    from redis.cluster import RedisCluster

    client = RedisCluster(HOST, int(PORT), decode_responses=True)
    client.flushall()
    for number in range(20):
        with client.lock(f"lock:{number}", timeout=10) as lock:
            assert lock.owned() and lock.extend(20)
            assert not client.lock(f"lock:{number}").acquire(blocking=False)
    script = client.register_script("return redis.call('incr', KEYS[1])")
    assert [script(keys=[f"n:{number}"]) for number in range(50)] == [1] * 50
    with client.pipeline(transaction=True) as pipe:
        pipe.set("{a}1", 1)
        pipe.incr("{a}1")
        pipe.expire("{a}1", 50)
        assert pipe.execute() == ["OK", 2, 1]
    # Sum over all leaders. By default the client asks only one, with Redis too.
    names = {f"n:{number}" for number in range(50)}
    leaders = RedisCluster.PRIMARIES
    assert client.dbsize(target_nodes=leaders) == 51
    assert sorted(client.keys("n:*", target_nodes=leaders)) == sorted(names)
    assert sorted(client.scan_iter("n:*", count=5)) == sorted(names)
    assert client.randomkey() in names | {"{a}1"}
    slot = client.keyslot("n:7")
    assert client.cluster_get_keys_in_slot(slot, 10) == ["n:7"]
    client.flushall()
    assert client.dbsize(target_nodes=leaders) == 0


def limits_on_a_cluster():
    from limits import parse, storage, strategies

    store = storage.storage_from_string(f"redis+cluster://{HOST}:{PORT}")
    for strategy in (strategies.FixedWindowRateLimiter, strategies.SlidingWindowCounterRateLimiter):
        limiter, limit = strategy(store), parse("3/minute")
        for user in "abcdefgh":
            hits = [limiter.hit(limit, strategy.__name__, user) for _ in range(5)]
            assert hits == [True] * 3 + [False] * 2, hits


LIBRARIES = {
    "single": [
        locks_of_redis_py,
        transactions_of_redis_py,
        limits,
        sentinels_of_redis_py,
        throttled,
        cachelib,
        flask,
        django,
        aiocache,
        dogpile,
        pottery,
        sherlock,
    ],
    "cluster": [clusters_of_redis_py, limits_on_a_cluster],
}
failed = 0
for library in LIBRARIES[sys.argv[1]]:
    try:
        library()
        print("ok", library.__name__)
    except Exception:
        failed += 1
        print("FAILED", library.__name__)
        traceback.print_exc(file=sys.stdout)
sys.exit(failed)
