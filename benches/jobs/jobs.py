"""One side of a queue of jobs: puts numbered jobs, or does them. Or one of a chat: says numbers, or hears them. See ../jobs.sh.

python jobs.py LIBRARY put|work HOST:PORT FILE A_SECOND

The file gets the number of each job that was acknowledged, or done, a line each. A chat listener writes 0 first.
"""

import asyncio
import os
import sys
import time


def note(number):
    with open(os.environ["JOBS_FILE"], "a") as file:
        file.write(f"{number}\n")


def numbers(a_second):
    """Numbers at this pace, none of which a process before this one has given."""
    number = int(time.time() * 1000)
    while True:
        yield number
        number += 1
        time.sleep(1 / a_second)


def put_all(put, a_second):
    for number in numbers(a_second):
        try:
            put(number)
        except Exception as error:  # The job may or may not be queued.
            print(number, error, file=sys.stderr)
        else:
            note(number)


def rq(role, host, port, a_second):
    import jobs
    import redis
    from rq import Queue, Retry, SimpleWorker

    connection = redis.Redis(host=host, port=port)
    queue = Queue("rq", connection=connection)
    if role == "work":
        # What a worker had that has died is looked for at once, not once in fifteen minutes, and also while there is no other job.
        Queue.acquire_maintenance_lock = lambda _: True
        worker = SimpleWorker([queue], connection=connection, maintenance_interval=10, worker_ttl=25)
        worker.work(logging_level="WARNING")
    else:
        retry = Retry(max=20)
        put_all(lambda number: queue.enqueue(jobs.note, number, retry=retry, result_ttl=0, job_timeout=10), a_second)


def dramatiq(role, host, port, a_second):
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    broker = RedisBroker(host=host, port=port, heartbeat_timeout=10_000, maintenance_chance=100_000)
    dramatiq.set_broker(broker)
    job = dramatiq.actor(note, max_retries=20)
    if role == "work":
        dramatiq.Worker(broker, worker_threads=2).start()
        while True:
            time.sleep(1)
    else:
        put_all(job.send, a_second)


async def do_job(_, number):
    note(number)


async def put_each(put, a_second):
    number = int(time.time() * 1000)
    while True:
        try:
            await put(number)
        except Exception as error:
            print(number, error, file=sys.stderr)
        else:
            note(number)
        number += 1
        await asyncio.sleep(1 / a_second)


def arq(role, host, port, a_second):
    from arq import Worker, create_pool, func
    from arq.connections import RedisSettings

    settings = RedisSettings(host=host, port=port, conn_retries=60)

    async def put():
        pool = await create_pool(settings)

        async def put_one(number):
            # So it says that the connection broke.
            if await pool.enqueue_job("job", number) is None:
                raise RuntimeError("not put")

        await put_each(put_one, a_second)

    async def work():
        worker = Worker(
            [func(do_job, name="job")], redis_settings=settings, max_tries=100, job_timeout=5, keep_result=0,
            poll_delay=0.2, handle_signals=False,
        )
        await worker.async_run()

    asyncio.run(work() if role == "work" else put())


def channels(role, host, port, a_second):
    from channels_redis.core import RedisChannelLayer

    layer = RedisChannelLayer(hosts=[(host, port)], capacity=10_000)

    async def say():
        await put_each(lambda number: layer.group_send("chat", {"type": "said", "number": number}), a_second)

    async def hear():
        channel = await layer.new_channel()
        await layer.group_add("chat", channel)
        note(0)
        while True:
            try:
                note((await layer.receive(channel))["number"])
            except Exception as error:
                print(error, file=sys.stderr)
                await asyncio.sleep(0.1)

    asyncio.run(hear() if role == "work" else say())


if __name__ == "__main__":
    library, role, address, file, a_second = sys.argv[1:]
    os.environ["JOBS_FILE"] = file
    host, port = address.split(":")
    {"rq": rq, "dramatiq": dramatiq, "arq": arq, "channels": channels}[library](role, host, int(port), float(a_second))
