"""RQ: retries, delays, job dependencies and results."""

import datetime

import common
from rq import Queue, Retry, get_current_job

RETRIES = 5

queue = Queue(connection=common.client(socket_timeout=2 * common.PATIENCE_S))


def work(number):
    if number % 10 == 0 and get_current_job().retries_left > RETRIES - 2:
        raise RuntimeError("this job succeeds at its third attempt")
    common.ran(number)
    return number * 2


def total(first, last):
    """Sums the results of a job and its dependency."""
    return sum(queue.fetch_job(job).return_value() for job in (first, last))


def enqueue(number):
    # An explicit job ID makes retried enqueues idempotent.
    options = {"job_id": f"work-{number}", "result_ttl": 600, "retry": Retry(max=RETRIES)}
    # After losing its connection, RQ's scheduler takes at least a minute to be replaced.
    if number % 7 == 0 and not common.TROUBLE:
        soon = datetime.timedelta(seconds=1)
        return common.insist(lambda: queue.enqueue_in(soon, work, number, **options))
    return common.insist(lambda: queue.enqueue(work, number, **options))


def main():
    numbers = range(common.TASKS)
    words = ["rq.cli", "worker", "--url", common.url(), "--worker-class", "rq.SimpleWorker"]
    words += ["--with-scheduler", "--quiet", "--maintenance-interval", "2"]
    with common.lasting_worker(*words):
        jobs = [enqueue(number) for number in numbers]
        common.wait_for(lambda: len(common.runs()) >= common.TASKS // 4, "the worker works")
        common.half_way()
        if not common.TROUBLE:
            last = queue.enqueue(total, jobs[0].id, jobs[1].id, depends_on=jobs[:2])
            common.wait_for(last.get_status, "the last job is known")
            assert common.wait_for(last.return_value, "the last job returns") == 2
            common.wait_for(lambda: jobs[-1].return_value() == 2 * numbers[-1], "its result")
        common.judge(numbers, takers=1)


if __name__ == "__main__":
    # Import by module name, so that job names match the worker's.
    import rq_jobs

    rq_jobs.main()
