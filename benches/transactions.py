"""Clients that repeat MULTI, DECR, INCR, EXEC on two keys. Prints the count, and the median, p99 and longest latency in µs.

Arguments: nodes (HOST:PORT,...), seconds, clients, and `one` (keys in one shard), `two` (in two groups) or `hot`
(any two of ten keys). The store must have the shards 0 to 2 at three groups.
"""

import binascii
import itertools
import random
import selectors
import socket
import sys
import time

nodes, seconds, clients, case = sys.argv[1].split(","), float(sys.argv[2]), int(sys.argv[3]), sys.argv[4]


def key(shard, name):
    keys = (f"{name}:{number}".encode() for number in itertools.count())
    return next(key for key in keys if binascii.crc_hqx(key, 0) % 16384 * 3 // 16384 == shard)


def pairs(client):
    if case == "hot":
        return list(itertools.permutations([key(number % 3, f"hot{number}") for number in range(10)], 2))
    return [(key(client % 3, f"from{client}"), key((client + (case == "two")) % 3, f"to{client}"))]


def send(client):
    client["begin"], client["reply"] = time.perf_counter(), b""
    client["socket"].sendall(b"MULTI\r\nDECR %s\r\nINCR %s\r\nEXEC\r\n" % random.choice(client["pairs"]))


selector, took = selectors.DefaultSelector(), []
for number in range(clients):
    host, port = nodes[number % len(nodes)].split(":")
    client = {"socket": socket.create_connection((host, int(port))), "pairs": pairs(number)}
    selector.register(client["socket"], selectors.EVENT_READ, client)
    send(client)
end = time.perf_counter() + seconds
while selector.get_map():
    for ready, _ in selector.select():
        client = ready.data
        part = client["socket"].recv(4096)
        client["reply"] += part
        if not part or b"\n-" in client["reply"]:
            sys.exit(f"the transaction has failed: {client['reply']}")
        if client["reply"].count(b"\n") == 6:
            now = time.perf_counter()
            took.append(now - client["begin"])
            send(client) if now < end else selector.unregister(client["socket"])
took.sort()
print(len(took), *(round(took[min(int(len(took) * share), len(took) - 1)] * 1e6) for share in (0.5, 0.99, 1)))
