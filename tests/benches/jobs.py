"""Enqueues and processes no-op jobs with one of three libraries.

    jobs.py bullmq|celery|rq HOST:PORT COUNT

It prints `ready` when it is about to begin, and `done` when the last job has run.
"""

import asyncio
import sys
import threading

LIBRARY, ADDRESS, COUNT = sys.argv[1], sys.argv[2], int(sys.argv[3])
URL = f"redis://{ADDRESS}"
# In-flight jobs for each of BullMQ's producer and worker.
CONCURRENCY = 16

ran = 0
all_ran = threading.Event()


def work(number: int) -> int:
    global ran
    ran += 1
    if ran == COUNT:
        print("done", flush=True)
        all_ran.set()
    return number


async def with_bullmq() -> None:
    from bullmq import Job, Queue, Worker

    async def process(job: Job, _token: str) -> int:
        return work(job.data["number"])

    async def add(first: int) -> None:
        for number in range(first, COUNT, CONCURRENCY):
            await queue.add("work", {"number": number})

    queue = Queue("jobs", {"connection": URL})
    print("ready", flush=True)
    worker = Worker("jobs", process, {"connection": URL, "concurrency": CONCURRENCY})
    await asyncio.gather(*map(add, range(CONCURRENCY)))
    await asyncio.to_thread(all_ran.wait)
    await worker.close()
    await queue.close()


def with_celery() -> None:
    from celery import Celery
    from celery.contrib.testing.worker import start_worker

    app = Celery(broker=URL, backend=URL)
    task = app.task(work)
    with start_worker(app, perform_ping_check=False):
        print("ready", flush=True)
        for number in range(COUNT):
            task.delay(number)
        all_ran.wait()


def with_rq() -> None:
    from redis import Redis
    from rq import Queue, SimpleWorker

    queue = Queue(connection=Redis.from_url(URL))
    print("ready", flush=True)
    for number in range(COUNT):
        queue.enqueue("__main__.work", number)
    SimpleWorker([queue], connection=queue.connection).work(burst=True, logging_level="ERROR")


{"bullmq": lambda: asyncio.run(with_bullmq()), "celery": with_celery, "rq": with_rq}[LIBRARY]()
