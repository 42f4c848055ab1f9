"""redis-py's publish and subscribe against a node: PORT PROTOCOL."""

import sys
import threading

import redis

port, protocol = int(sys.argv[1]), int(sys.argv[2])
r = redis.Redis(port=port, protocol=protocol, decode_responses=True)


def same(found, wanted):
    assert found == wanted, f"found {found!r}, wanted {wanted!r}"


def message(subscriber):
    while True:
        found = subscriber.get_message(timeout=60)
        assert found is not None, "no message came"
        return found["type"], found["pattern"], found["channel"], found["data"]


subscriber = r.pubsub()
subscriber.subscribe("news", "sport")
subscriber.psubscribe("n*")
same(message(subscriber), ("subscribe", None, "news", 1))
same(message(subscriber), ("subscribe", None, "sport", 2))
same(message(subscriber), ("psubscribe", None, "n*", 3))
same(r.publish("news", "hello"), 2)
same(message(subscriber), ("message", None, "news", "hello"))
same(message(subscriber), ("pmessage", "n*", "news", "hello"))
same(sorted(r.pubsub_channels()), ["news", "sport"])
same(r.pubsub_numsub("news", "none"), [("news", 1), ("none", 0)])
same(r.pubsub_numpat(), 1)
if protocol == 2:
    subscriber.ping("there")
    same(message(subscriber)[3], "there")
subscriber.unsubscribe()
subscriber.punsubscribe()
same(sorted(message(subscriber)[2] for _ in range(3)), ["n*", "news", "sport"])
same(r.publish("news", "nobody"), 0)
subscriber.close()

# Handlers on a background thread, as in typical applications.
heard, all_heard = [], threading.Event()


def hear(found):
    heard.append(found["data"])
    if len(heard) == 1000:
        all_heard.set()


subscriber = r.pubsub(ignore_subscribe_messages=True)
subscriber.subscribe(news=hear)
thread = subscriber.run_in_thread(sleep_time=0.01)
while r.pubsub_numsub("news") != [("news", 1)]:
    pass
pipe = r.pipeline(transaction=False)
for number in range(1000):
    pipe.publish("news", number)
same(pipe.execute(), [1] * 1000)
assert all_heard.wait(60), f"{len(heard)} messages came"
same(heard, [str(number) for number in range(1000)])
thread.stop()
thread.join()
print("ok")
