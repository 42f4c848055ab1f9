"""Huey: retries, delays, priorities and results."""

import common
from huey import PriorityRedisHuey

THREADS = 4

huey = PriorityRedisHuey(
    "workers",
    **common.LOGIN,
    host=common.HOST,
    port=common.PORT,
    # Must exceed any blocking wait for a result.
    socket_timeout=2 * common.PATIENCE_S,
    notify_result=True,
    store_intermediate_errors=False,
)


@huey.task(retries=2, context=True)
def work(number, task=None):
    if number % 10 == 0 and task.retries > 0:
        raise RuntimeError("this task succeeds at its third attempt")
    common.ran(number)
    return number * 2


def main():
    numbers = range(common.TASKS)
    words = ["huey_tasks.huey", "-w", str(THREADS), "--quiet", "--scheduler-interval", "1"]
    with common.worker("huey.bin.huey_consumer", *words):
        delays = {number: 1 if number % 7 == 0 else None for number in numbers}
        results = [
            common.insist(lambda: work(number, priority=number % 3, delay=delays[number]))
            for number in numbers
        ]
        common.wait_for(lambda: len(common.runs()) >= common.TASKS // 4, "the worker works")
        common.half_way()
        if not common.TROUBLE:
            found = [result.get(blocking=True, timeout=common.PATIENCE_S) for result in results]
            assert found == [number * 2 for number in numbers], found
        common.judge(numbers, takers=THREADS)


if __name__ == "__main__":
    # Import by module name, so that task names match the worker's.
    import huey_tasks

    huey_tasks.main()
