"""TaskIQ on a stream consumer group: unacknowledged tasks are redelivered."""

import asyncio
import sys

import common
from taskiq import SimpleRetryMiddleware
from taskiq.api import run_receiver_task
from taskiq_redis import RedisAsyncResultBackend, RedisStreamBroker

TASKS_AT_ONCE = 4

broker = (
    RedisStreamBroker(
        common.url(),
        # Read from the start of the stream: tasks may be sent before the first worker starts.
        consumer_id="0",
        xread_block=200,
        xread_count=TASKS_AT_ONCE,
        idle_timeout=2_000 if common.TROUBLE else 60_000,
        unacknowledged_lock_timeout=5,
    )
    .with_result_backend(RedisAsyncResultBackend(common.url(1), result_ex_time=600))
    .with_middlewares(SimpleRetryMiddleware(default_retry_count=5))
)
failures = {}


@broker.task(retry_on_error=True)
async def work(number):
    failures[number] = failures.get(number, 0) + 1
    if number % 10 == 0 and failures[number] < 3 and not common.TROUBLE:
        raise RuntimeError("this task succeeds at its third attempt")
    common.ran(number)
    return number * 2


async def serve():
    """Replaces `taskiq worker`, which leaks processes when terminated."""
    await run_receiver_task(broker, run_startup=True, max_async_tasks=TASKS_AT_ONCE)


async def main():
    numbers = range(common.TASKS)
    await broker.startup()
    with common.lasting_worker("taskiq_tasks", "serve"):
        tasks = [await common.insist_awaiting(lambda: work.kiq(number)) for number in numbers]
        common.wait_for(lambda: len(common.runs()) >= common.TASKS // 4, "the worker works")
        common.half_way()
        if not common.TROUBLE:
            for number, task in zip(numbers, tasks):
                if number % 10:
                    result = await task.wait_result(timeout=common.PATIENCE_S)
                    assert result.return_value == number * 2, result
        common.missing(numbers)
        if not common.TROUBLE:
            left = common.client().xpending("taskiq", "taskiq")["pending"]
            assert left <= TASKS_AT_ONCE, f"{left} tasks are not confirmed"
    common.judge(numbers, takers=TASKS_AT_ONCE)


if __name__ == "__main__":
    # Import by module name, so that task names match the worker's.
    import taskiq_tasks

    asyncio.run(taskiq_tasks.serve() if sys.argv[1:] == ["serve"] else taskiq_tasks.main())
