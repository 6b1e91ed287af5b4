"""Counts in pipelines with redis-py's default retries, until standard input ends.

python resending.py ADDRESS prints, for each key, the increments that it has asked for, and those that were confirmed.
"""

import sys
import threading

import redis

HOST, PORT = sys.argv[1].rsplit(":", 1)
SHAPES = [(1, False), (50, True), (50, False), (20_000, False)]
done = threading.Event()
lines: list[str] = []


def count(length: int, is_transaction: bool) -> None:
    # The library also sends again after its own timeout, which no server can prevent.
    store, key = redis.Redis(HOST, int(PORT), socket_timeout=None), f"count:{length}:{is_transaction}"
    asked = confirmed = 0
    while not done.wait(0.005):
        pipeline = store.pipeline(transaction=is_transaction)
        for _ in range(length):
            pipeline.incr(key)
        asked += length
        try:
            confirmed += sum(isinstance(reply, int) for reply in pipeline.execute(raise_on_error=False))
        except redis.RedisError as error:
            print(key, error, file=sys.stderr)
    lines.append(f"{key} {asked} {confirmed}")


threads = [threading.Thread(target=count, args=shape) for shape in SHAPES]
for thread in threads:
    thread.start()
sys.stdin.read()
done.set()
for thread in threads:
    thread.join()
print("\n".join(lines))
