"""limits: each strategy admits the right number of concurrent requests."""

from concurrent.futures import ThreadPoolExecutor

import common
from limits import RateLimitItemPerDay, storage, strategies

THREADS = 4


def main():
    store = storage.storage_from_string(common.url())
    assert store.check(), "the server does not answer"
    allowed = common.TASKS // 2
    limit = RateLimitItemPerDay(allowed)
    kinds = [
        strategies.FixedWindowRateLimiter,
        strategies.MovingWindowRateLimiter,
        strategies.SlidingWindowCounterRateLimiter,
    ]
    for kind in kinds:
        limiter, passed = kind(store), []

        def ask():
            for _ in range(common.TASKS // THREADS):
                if common.insist(lambda: limiter.hit(limit, kind.__name__)):
                    passed.append(1)

        with ThreadPoolExecutor(THREADS) as pool:
            asking = [pool.submit(ask) for _ in range(THREADS)]
            if kind is kinds[1]:
                common.wait_for(lambda: len(passed) > allowed // 4, "some pass")
                common.half_way()
            for thread in asking:
                thread.result()
        # A hit whose reply was lost is retried, and counts twice.
        least = allowed - (THREADS if common.TROUBLE else 0)
        assert least <= len(passed) <= allowed, f"{kind.__name__}: {len(passed)}, not {allowed}"
        assert not common.insist(lambda: limiter.test(limit, kind.__name__))
        common.insist(lambda: limiter.clear(limit, kind.__name__))
        assert common.insist(lambda: limiter.test(limit, kind.__name__))


if __name__ == "__main__":
    main()
