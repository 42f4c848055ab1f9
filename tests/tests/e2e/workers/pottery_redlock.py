"""Pottery's Redlock: mutual exclusion, extension and expiry."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import common
from pottery import PrimitiveError, Redlock

THREADS = 3


def lock(client, **options):
    return Redlock(key="printer", masters={client}, **options)


def hold(client, held, was_held, times):
    for _ in range(times):
        mine = lock(client, auto_release_time=common.LOCK_S)
        # `acquire` returns False while the server is down, so retry.
        while not mine.acquire(timeout=common.PATIENCE_S):
            assert common.TROUBLE, "nobody gives the lock back"
        assert not held, "two hold the lock at once"
        held.append(mine)
        was_held.set()
        time.sleep(0.01)
        held.pop()
        try:
            mine.extend()
            mine.release()
        except PrimitiveError:
            # The server is down. If the lock survives, it will expire.
            if not common.TROUBLE:
                raise


def main():
    client = common.client()
    taken = lock(client, auto_release_time=common.LOCK_S)
    assert taken.acquire() and taken.locked(), "a free lock is not to be had"
    assert not lock(client).acquire(blocking=False), "it was taken twice"
    taken.release()
    brief = lock(client, auto_release_time=0.5)
    common.wait_for(brief.acquire, "the lock is to be had again")
    common.wait_for(lambda: not brief.locked(), "the lock ends by itself")

    # Use an event: the lock is held so briefly that polling could miss it.
    held, was_held = [], threading.Event()
    # A contended acquire sleeps for up to 0.2 s.
    times = max(common.TASKS // 40, 2)
    with ThreadPoolExecutor(THREADS) as pool:
        holders = [pool.submit(hold, client, held, was_held, times) for _ in range(THREADS)]
        assert was_held.wait(common.PATIENCE_S), "nobody gets the lock"
        common.half_way()
        for holder in holders:
            holder.result()
    common.wait_for(lambda: not client.exists("redlock:printer"), "no lock is left behind")


if __name__ == "__main__":
    main()
