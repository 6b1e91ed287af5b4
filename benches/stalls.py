"""The clients of stalls.sh."""

import os
import signal
import socket
import sys
import threading
import time


def connect(address):
    host, port = address.rsplit(":", 1)
    connection = socket.create_connection((host, int(port)), timeout=60)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection, connection.makefile("rb")


def wait(address, number):
    connection, answers = connect(address)
    while True:
        connection.sendall(b"BLPOP none%d 2\r\n" % number)
        if not answers.readline():
            return


def set_small(address, stop, lines):
    connection, answers = connect(address)
    while not stop.wait(0.001):
        begun = time.monotonic()
        connection.sendall(b"SET small v\r\n")
        word = (answers.readline() or b"-CLOSED").split()[0].decode()
        lines.append(f"{time.monotonic() - begun} {word}\n")


def clients(begun, file, waiting, *addresses):
    stop, lines = threading.Event(), []
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    for number in range(int(waiting)):
        for address in addresses:
            threading.Thread(target=wait, args=(address, number), daemon=True).start()
        # Workers do not begin in step.
        time.sleep(0.01)
    setters = [threading.Thread(target=set_small, args=(address, stop, lines)) for address in addresses]
    for setter in setters:
        setter.start()
    open(begun, "w").close()
    for setter in setters:
        setter.join()
    with open(file, "a") as out:
        out.writelines(lines)


def load(address, requests, lines):
    """Sends all requests without waiting, and prints the seconds until so many lines have come."""
    connection, answers = connect(address)
    begun = time.monotonic()
    threading.Thread(target=lambda: [connection.sendall(part) for part in requests], daemon=True).start()
    for _ in range(lines):
        line = answers.readline()
        assert line and not line.startswith(b"-"), line
    print(f"{time.monotonic() - begun:.2f}")


def large(address):
    value = b"v" * 2**20
    requests = (b"*3\r\n$3\r\nSET\r\n$3\r\nk%02d\r\n$%d\r\n%s\r\n" % (key, len(value), value) for key in range(100))
    load(address, requests, 100)


def multi(address):
    count = 100_000
    load(address, [b"MULTI\r\n", b"*2\r\n$4\r\nINCR\r\n$1\r\nn\r\n" * count, b"EXEC\r\n"], 2 * count + 2)


def report(file):
    rows = [line.split() for line in open(file)]
    ms = sorted(1000 * float(seconds) for seconds, _ in rows)
    errors = [word for _, word in rows if word != "+OK"]
    unknown = errors.count("-INDETERMINATE")
    print(
        f"{os.path.basename(file):26} {len(ms):7} SET, longest {ms[-1]:6.1f} ms, p99 {ms[len(ms) * 99 // 100]:6.1f} ms, "
        f"{unknown} INDETERMINATE, {len(errors) - unknown} other errors"
    )


{"clients": clients, "large": large, "multi": multi, "report": report}[sys.argv[1]](*sys.argv[2:])
