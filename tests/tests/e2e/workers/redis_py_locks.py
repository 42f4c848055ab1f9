"""redis-py's Lock and pub/sub: each thread publishes a counter while holding the lock."""

import time
from concurrent.futures import ThreadPoolExecutor

import common
from redis import RedisError

THREADS = 4
CHANNEL = "held"


class Counter:
    """A deliberately racy counter, which loses updates without mutual exclusion."""

    def __init__(self):
        self.value = 0

    def add_one(self):
        value = self.value
        time.sleep(0.0005)
        self.value = value + 1
        return self.value


def hold(client, counter, times):
    for _ in range(times):
        lock = client.lock("lock", timeout=common.LOCK_S, sleep=0.002)
        common.insist(lock.acquire)
        value = counter.add_one()
        common.insist(lambda: client.publish(f"{CHANNEL}:{value % 2}", value))
        try:
            lock.extend(5)
            lock.release()
        except RedisError:
            # The server is down. If the lock survives, it will expire.
            if not common.TROUBLE:
                raise


def main():
    client = common.client()
    heard = []
    listener = client.pubsub()
    listener.psubscribe(**{f"{CHANNEL}:*": lambda message: heard.append(int(message["data"]))})
    common.wait_for(lambda: client.pubsub_numpat() == 1, "the subscription is known")
    # After an error, the thread reconnects and resubscribes.
    listening = listener.run_in_thread(0.05, exception_handler=lambda *_: time.sleep(0.05))

    counter = Counter()
    times = common.TASKS // THREADS
    wanted = times * THREADS
    with ThreadPoolExecutor(THREADS) as pool:
        holders = [pool.submit(hold, client, counter, times) for _ in range(THREADS)]
        common.wait_for(lambda: counter.value >= wanted // 2, "the threads take turns")
        common.half_way()
        for holder in holders:
            holder.result()
    assert counter.value == wanted, f"{counter.value} instead of {wanted}: two held the lock at once"

    # As in Redis, messages published while the subscriber is disconnected are lost.
    common.wait_for(lambda: client.publish(f"{CHANNEL}:last", 0) and 0 in heard, "the last word")
    listening.stop()
    listening.join()
    numbers = [number for number in heard if number]
    if common.TROUBLE:
        assert numbers == sorted(numbers), f"out of order: {numbers}"
    else:
        assert numbers == list(range(1, wanted + 1)), f"not each once and in order: {numbers}"


if __name__ == "__main__":
    main()
