"""A worker of RQ or Celery for ../queues.py. Each job adds the next one, and writes a byte to the file JOBS_FILE."""

import importlib
import os
import sys
from typing import Any

URL = os.environ["REDIS_URL"]
DONE = os.open(os.environ["JOBS_FILE"], os.O_WRONLY | os.O_APPEND)
LIBRARY, ROLE = sys.argv[1:]
library: Any = importlib.import_module(LIBRARY)


def put() -> None:
    """Adds a job."""
    if LIBRARY == "rq":
        queue.enqueue("worker.job")
    else:
        task.delay()


def job() -> None:
    """Keeps the backlog as long as it is."""
    put()
    os.write(DONE, b".")


if LIBRARY == "rq":
    queue = library.Queue(connection=importlib.import_module("redis").from_url(URL))
else:
    app = library.Celery(broker=URL, backend=URL)
    task = app.task(job, name="job", ignore_result=True)

if __name__ == "__main__":
    if ROLE == "put":
        put()
    elif LIBRARY == "rq":
        library.SimpleWorker([queue], connection=queue.connection).work(logging_level="ERROR")
    else:
        app.worker_main(["--quiet", "worker", "--pool=solo", "--loglevel=ERROR"])
