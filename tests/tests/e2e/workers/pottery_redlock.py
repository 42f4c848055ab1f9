"""Pottery's Redlock: one holder at a time, extensions, and a lock that ends by itself."""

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
        # It says no when the server is away, and is asked again.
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
            # The server is away. If it still has the lock when it is back, that ends by itself.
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

    # A hold is so short that a poll may miss them all.
    held, was_held = [], threading.Event()
    # Whoever does not get it at once waits for up to 0.2 s.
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
