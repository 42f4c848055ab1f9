"""BullMQ's Python port: scripts on keys that they do not declare; retries, delays and priorities."""

import asyncio
import contextlib
import time

import common
from bullmq import Queue, Worker

CONCURRENCY = 4

connection = {"host": common.HOST, "port": common.PORT, **common.LOGIN}


async def work(job, _token):
    number = job.data["number"]
    if number % 10 == 0 and job.attemptsMade < 2:
        raise RuntimeError("this job succeeds at its third attempt")
    common.ran(number)
    return number * 2


async def wait_for(condition, what):
    deadline = time.monotonic() + common.PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline, f"not within {common.PATIENCE_S} s: {what}"
        await asyncio.sleep(0.02)


async def main():
    numbers = range(common.TASKS)
    queue = Queue("workers", {"connection": connection})
    options = {"connection": connection, "concurrency": CONCURRENCY, "runRetryDelay": 200}
    if common.TROUBLE:
        # Redeliver stalled jobs quickly.
        options |= {"lockDuration": 3000, "stalledInterval": 1000, "maxStalledCount": 20}
    worker = Worker("workers", work, options)
    # The worker retries after errors while the server is down.
    worker.on("error", lambda *_: None)
    jobs = []
    for number in numbers:
        # An explicit job ID makes retried enqueues idempotent.
        job = {"jobId": f"work-{number}", "attempts": 5, "backoff": {"type": "fixed", "delay": 50}}
        if number % 7 == 0:
            job["delay"] = 500
        elif number % 3 == 0:
            job["priority"] = 1 + number % 5
        jobs.append(await common.insist_awaiting(lambda: queue.add("work", {"number": number}, job)))
    await wait_for(lambda: len(common.runs()) >= common.TASKS // 4, "the worker works")
    common.half_way()
    if not common.TROUBLE:
        await wait_for(lambda: len(common.runs()) == common.TASKS, "all jobs run")
        counts = await queue.getJobCounts("wait", "active", "delayed", "prioritized", "failed")
        assert set(counts.values()) <= {0, 1, 2, 3, 4}, counts
    await asyncio.to_thread(common.missing, numbers)
    with contextlib.suppress(Exception):
        await asyncio.wait_for(worker.close(force=True), 5)
        await queue.close()
    common.judge(numbers, takers=CONCURRENCY)


if __name__ == "__main__":
    asyncio.run(main())
