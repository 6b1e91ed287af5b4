"""Tests everyday programs that use several keys at once: job queues, chats, caches, indexes.

python programs.py ARQ_PACKAGES all|NAME,... ADDRESS prints a line for each program. No program uses hash tags or cluster
options. ARQ_PACKAGES is a directory with ARQ and the older redis-py that it requires.
"""

import asyncio
import faulthandler
import multiprocessing
import os
import signal
import sys
import threading
import time
import traceback
import warnings

ARQ_PACKAGES, NAMES, ADDRESS = sys.argv[1:]
HOST, PORT = ADDRESS.rsplit(":", 1)
URL = f"redis://{HOST}:{PORT}"
# Seconds for one expected event. A whole program gets twice as long.
PATIENCE = 30
NUMBERS = list(range(10))
SQUARES = [number * number for number in NUMBERS]
PROCESSES = multiprocessing.get_context("fork")


def wait_until(what, is_done):
    deadline = time.monotonic() + PATIENCE
    while not is_done():
        assert time.monotonic() < deadline, f"not within {PATIENCE} s: {what}"
        time.sleep(0.02)


def in_threads(count, work):
    """Calls work(0), work(1), ... at the same time. Returns the results, or raises the first error."""
    from concurrent.futures import ThreadPoolExecutor

    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(work, range(count)))


def square(number):
    return number * number


def celery():
    from celery import Celery, chord, group

    app = Celery("shop", broker=URL, backend=URL)

    @app.task(name="multiply")
    def multiply(one, other):
        return one * other

    @app.task(name="total")
    def total(numbers):
        return sum(numbers)

    @app.task(name="flaky", bind=True)
    def flaky(task):
        if task.request.retries == 0:
            raise task.retry(countdown=0)
        return task.request.retries

    # Tests may run as root.
    warnings.filterwarnings("ignore", "You're running the worker with superuser privileges")
    arguments = ["--quiet", "worker", "--concurrency=2", "--loglevel=ERROR"]
    PROCESSES.Process(target=app.worker_main, args=[arguments]).start()
    squares = [multiply.s(number, number) for number in NUMBERS]
    assert group(squares).delay().get(PATIENCE) == SQUARES
    assert chord([task.clone() for task in squares])(total.s()).get(PATIENCE) == sum(SQUARES)
    assert (multiply.s(2, 3) | multiply.s(7)).delay().get(PATIENCE) == 42
    assert flaky.delay().get(PATIENCE) == 1


def fail_at_first():
    from rq import get_current_job

    if get_current_job().retries_left:
        raise RuntimeError("the first attempt fails")
    return "second"


def rq():
    import redis
    from rq import Queue, Retry, Worker

    connection = redis.Redis(HOST, int(PORT))
    high, low = Queue("high", connection=connection), Queue("low", connection=connection)
    # RQ refuses functions of __main__, so the worker imports this file by its name.
    jobs = [(high, low)[number % 2].enqueue("programs.square", number) for number in NUMBERS]
    last = high.enqueue("programs.square", 12, depends_on=jobs[-2:])
    flaky = low.enqueue("programs.fail_at_first", retry=Retry(max=1))
    assert (high.count, low.count, high.deferred_job_registry.count) == (5, 6, 1)
    PROCESSES.Process(target=lambda: Worker([high, low], connection=connection).work(logging_level="CRITICAL")).start()
    wait_until("every job is done", lambda: high.finished_job_registry.count + low.finished_job_registry.count == 12)
    results = [job.return_value(refresh=True) for job in [*jobs, last, flaky]]
    assert results == [*SQUARES, 144, "second"], results
    for queue in (high, low):
        assert (queue.count, queue.finished_job_registry.count, queue.failed_job_registry.count) == (0, 6, 0)


def dramatiq():
    import logging

    import dramatiq
    from dramatiq.brokers.redis import RedisBroker
    from dramatiq.results import Results
    from dramatiq.results.backends import RedisBackend

    broker = RedisBroker(url=URL)
    broker.add_middleware(Results(backend=RedisBackend(url=URL)))
    dramatiq.set_broker(broker)
    attempts = []

    @dramatiq.actor(store_results=True, min_backoff=50, max_backoff=100)
    def flaky():
        attempts.append(1)
        if len(attempts) == 1:
            raise dramatiq.Retry()
        return len(attempts)

    actor = dramatiq.actor(square, store_results=True)
    logging.getLogger("dramatiq").addHandler(logging.StreamHandler())
    messages = [actor.send(number) for number in NUMBERS]
    messages += [actor.send_with_options(args=[12], delay=100), flaky.send()]
    dramatiq.Worker(broker).start()
    results = [message.get_result(block=True, timeout=PATIENCE * 1000) for message in messages]
    assert results == [*SQUARES, 144, 2], results
    # This returns once every message is acknowledged.
    broker.join(actor.queue_name, timeout=PATIENCE * 1000)


def arq():
    sys.path.insert(0, ARQ_PACKAGES)
    from arq import Retry, Worker, create_pool, func
    from arq.connections import RedisSettings

    async def multiply(_, one, other):
        return one * other

    async def flaky(context):
        if context["job_try"] == 1:
            raise Retry()
        return context["job_try"]

    async def run():
        settings = RedisSettings(HOST, int(PORT))
        pool = await create_pool(settings)
        jobs = [await pool.enqueue_job("multiply", number, number, _job_id=f"j{number}") for number in NUMBERS]
        assert await pool.enqueue_job("multiply", 0, 0, _job_id="j3") is None, "a job's id is unique"
        jobs += [await pool.enqueue_job("multiply", 6, 7, _defer_by=0.1), await pool.enqueue_job("flaky")]
        worker = Worker([func(multiply, name="multiply"), func(flaky, name="flaky")], redis_settings=settings, burst=True)
        await worker.async_run()
        results = [await job.result(PATIENCE) for job in jobs]
        assert results == [*SQUARES, 42, 2], results
        assert await pool.queued_jobs() == []

    asyncio.run(run())


def huey():
    from huey import RedisHuey

    queue = RedisHuey("shop", url=URL)
    task = queue.task()(square)
    results = [task(number) for number in NUMBERS]
    results.append(task.schedule([12], delay=0.1))
    PROCESSES.Process(target=queue.create_consumer(workers=2).run).start()
    results = [result.get(blocking=True, timeout=PATIENCE) for result in results]
    assert results == [*SQUARES, 144], results
    assert (queue.pending_count(), queue.scheduled_count(), queue.result_count()) == (0, 0, 0)


def django_channels():
    import redis
    from channels_redis.core import RedisChannelLayer

    async def run():
        # Each layer stands for one server process.
        layers = [RedisChannelLayer(hosts=[URL]) for _ in range(4)]
        members = [(layer, await layer.new_channel()) for layer in layers]
        for layer, channel in members:
            await layer.group_add("chat", channel)
        for number in NUMBERS:
            await layers[0].group_send("chat", {"type": "chat.message", "number": number})
        for layer, channel in members:
            messages = [await asyncio.wait_for(layer.receive(channel), PATIENCE) for _ in NUMBERS]
            assert [message["number"] for message in messages] == NUMBERS, messages
        await layers[0].group_send("chat", {"type": "chat.unread"})
        client = redis.Redis(HOST, int(PORT))
        assert len(client.keys("asgi*")) > len(layers)
        await layers[0].flush()
        assert client.keys("asgi*") == []

    asyncio.run(run())


def django_cache():
    from django.conf import settings

    settings.configure(CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URL}})
    from django.core.cache import cache

    pages = {f"page:{number}": {"number": number} for number in range(100)}
    names = list(pages)
    assert cache.set_many(pages, 100) == [] and cache.get_many([*names, "absent"]) == pages
    cache.delete_many(names[:50])
    assert cache.get_many(names) == {name: pages[name] for name in names[50:]}
    assert cache.clear() and cache.get_many(names) == {}


def apscheduler():
    from datetime import datetime, timedelta, timezone

    from apscheduler.events import EVENT_JOB_EXECUTED
    from apscheduler.schedulers.background import BackgroundScheduler

    scheduler = BackgroundScheduler(timezone=timezone.utc)
    scheduler.add_jobstore("redis", host=HOST, port=int(PORT))
    results = []
    scheduler.add_listener(lambda event: results.append(event.retval), EVENT_JOB_EXECUTED)
    scheduler.start()
    soon = datetime.now(timezone.utc) + timedelta(seconds=0.1)
    for number in NUMBERS:
        scheduler.add_job(square, "date", [number], run_date=soon, misfire_grace_time=PATIENCE)
    wait_until("every job has run", lambda: len(results) >= len(NUMBERS) and not scheduler.get_jobs())
    assert sorted(results) == SQUARES, results


def walrus():
    import walrus

    store = walrus.Database(HOST, int(PORT))

    class Book(walrus.Model):
        __database__ = store
        title = walrus.TextField(primary_key=True)
        shelf = walrus.TextField(index=True)
        year = walrus.IntegerField(index=True)

    for number in NUMBERS:
        Book.create(title=f"book{number}", shelf="ab"[number % 2], year=2000 + number)

    def years(condition):
        return [book.year for book in Book.query(condition, order_by=Book.year)]

    assert years((Book.shelf == "a") & (Book.year > 2004)) == [2006, 2008]
    Book.load("book1").delete()
    assert years((Book.shelf == "b") | (Book.year == 2000)) == [2000, 2003, 2005, 2007, 2009]
    titles = store.autocomplete()
    for title in ("red fish", "red fox", "blue fish"):
        titles.store(title)
    assert list(titles.search("red fi")) == ["red fish"]


def bank_transfers():
    """Transfers with WATCH and MULTI. A reader never sees half of a transfer."""
    import redis

    client = redis.Redis(HOST, int(PORT))
    accounts = [f"account:{number}" for number in range(6)]
    client.mset(dict.fromkeys(accounts, 100))
    transfers = [(accounts[step % 6], accounts[(step * step + 1) % 6], step) for step in range(30)]
    transfers = [(payer, payee, amount) for payer, payee, amount in transfers if payer != payee]

    def teller(number):
        for payer, payee, amount in transfers[number::3]:

            def transfer(pipe):
                paying, receiving = map(int, pipe.mget(payer, payee))
                pipe.multi()
                pipe.set(payer, paying - amount).set(payee, receiving + amount).rpush("ledger", amount)

            client.transaction(transfer, payer, payee)
            balances = client.mget(accounts)
            assert sum(map(int, balances)) == 600, balances

    in_threads(3, teller)
    expected = dict.fromkeys(accounts, 100)
    for payer, payee, amount in transfers:
        expected[payer] -= amount
        expected[payee] += amount
    assert list(map(int, client.mget(accounts))) == list(expected.values())
    assert sorted(map(int, client.lrange("ledger", 0, -1))) == [amount for _, _, amount in transfers]


def consumer_groups():
    """Two consumers read several streams with one command, and acknowledge each entry together with its effect."""
    import redis

    client = redis.Redis(HOST, int(PORT), decode_responses=True)
    streams = [f"orders:{region}" for region in ("north", "south", "east", "west")]
    for stream in streams:
        client.xgroup_create(stream, "billing", mkstream=True)

    def take_part(number):
        if number == 0:
            for order in range(20):
                client.xadd(streams[order % 4], {"order": order})
            return
        while client.llen("billed") < 20:
            for stream, entries in client.xreadgroup("billing", f"c{number}", dict.fromkeys(streams, ">"), 2, 100):
                for entry, fields in entries:
                    client.pipeline().rpush("billed", fields["order"]).xack(stream, "billing", entry).execute()

    in_threads(3, take_part)
    assert sorted(map(int, client.lrange("billed", 0, -1))) == list(range(20))
    assert [client.xpending(stream, "billing")["pending"] for stream in streams] == [0] * 4


def leaderboards():
    """Daily scores are summed into a weekly board, which replaces the published one."""
    import redis

    client = redis.Redis(HOST, int(PORT), decode_responses=True)
    days = [f"scores:{day}" for day in range(7)]
    for day, key in enumerate(days):
        client.zadd(key, {"ann": day, "bob": 2, "cat": 10 - day})
    assert client.zunionstore("scores:draft", days) == 3 and client.rename("scores:draft", "scores:week")
    assert client.zrevrange("scores:week", 0, -1, withscores=True) == [("cat", 49), ("ann", 21), ("bob", 14)]
    client.sadd("friends:bob", "ann", "bob")
    assert client.zinterstore("scores:friends", {"scores:week": 1, "friends:bob": 0}) == 2
    assert client.zrevrange("scores:friends", 0, -1) == ["ann", "bob"]
    assert client.delete(*days, "scores:draft") == 7


PROGRAMS = [
    celery,
    rq,
    dramatiq,
    arq,
    huey,
    apscheduler,
    django_channels,
    django_cache,
    walrus,
    bank_transfers,
    consumer_groups,
    leaderboards,
]


def end_with_parent():
    multiprocessing.parent_process().join()
    os.killpg(0, signal.SIGKILL)


def run_alone(program):
    """Runs in a new process group, which ends with the program: no worker outlives it."""
    os.setpgid(0, 0)
    threading.Thread(target=end_with_parent, daemon=True).start()
    # A program that hangs prints where, and fails.
    faulthandler.register(signal.SIGUSR1, chain=True)
    try:
        program()
    except BaseException:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)


def main():
    failed = 0
    for program in PROGRAMS:
        if NAMES != "all" and program.__name__ not in NAMES.split(","):
            continue
        process = PROCESSES.Process(target=run_alone, args=[program])
        process.start()
        # Workers inherit the pipe that join() waits for, so poll instead.
        deadline = time.monotonic() + 2 * PATIENCE
        while process.is_alive():
            if time.monotonic() > deadline:
                os.kill(process.pid, signal.SIGUSR1)
                process.join(1)
                process.kill()
            time.sleep(0.02)
        try:
            os.killpg(process.pid, signal.SIGKILL)
        except ProcessLookupError:
            pass
        failed += process.exitcode != 0
        print("FAILED" if process.exitcode else "ok", program.__name__, flush=True)
    return failed


if __name__ == "__main__":
    sys.dont_write_bytecode = True
    sys.exit(main())
