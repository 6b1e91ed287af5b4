"""Clients that contend for one lock, using redis-py.

python locks.py CLIENTS SECONDS ADDRESS... prints a line for each lease: from when on the client knew that it held the lock,
and until when, in microseconds of the machine's monotonic clock. A machine that is busy gets more time, until there were
more leases than seconds.
"""

import random
import sys
import threading
import time

import redis
from redis.lock import Lock

CLIENTS, SECONDS = int(sys.argv[1]), float(sys.argv[2])
NODES = [address.rsplit(":", 1) for address in sys.argv[3:]]
BEGUN = time.monotonic()
LEASE = 0.7
found = [[] for _ in range(CLIENTS)]


def is_over():
    elapsed = time.monotonic() - BEGUN
    return elapsed > SECONDS and (sum(map(len, found)) > SECONDS or elapsed > 10 * SECONDS)


class Timed(Lock):
    sent = 0.0

    def do_acquire(self, token):
        self.sent = time.monotonic()
        return super().do_acquire(token)


def client(number, leases):
    chance = random.Random(number)
    while not is_over():
        host, port = chance.choice(NODES)
        connection = redis.Redis(host, int(port), socket_timeout=3)
        lock = Timed(connection, "lock", timeout=LEASE, sleep=0.05)
        try:
            while not is_over():
                if not lock.acquire(blocking_timeout=3):
                    continue
                known, until = time.monotonic(), lock.sent + LEASE
                if known >= until:
                    continue
                if chance.random() < 0.2:
                    # Simulate a crash: let the lock expire.
                    leases.append((known, until))
                    time.sleep(max(0, until - time.monotonic()))
                    continue
                time.sleep(chance.random() * 0.05)
                leases.append((known, min(until, time.monotonic())))
                lock.release()
        except redis.RedisError:
            time.sleep(0.05)


threads = [threading.Thread(target=client, args=item) for item in enumerate(found)]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
for known, until in sorted(lease for leases in found for lease in leases):
    print(int(known * 1e6), int(until * 1e6))
