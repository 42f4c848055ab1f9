"""Sends one task to a Celery worker, and prints the tasks and workers that it observes."""

import sys
import threading

import common
from celery_tasks import app, work

name, heard, is_listening = sys.argv[1], [], threading.Event()


def listen() -> None:
    handlers = {"task-received": heard.append, "worker-heartbeat": lambda _: is_listening.set()}
    app.events.Receiver(app.connection(), handlers=handlers).capture()


threading.Thread(target=listen, daemon=True).start()
common.wait_for(is_listening.is_set, "a heartbeat")
common.half_way()
assert work.delay(name).get(timeout=common.PATIENCE_S) == name
common.wait_for(lambda: any(name in event["args"] for event in heard), "the task's event")
common.half_way()
answers = common.wait_for(lambda: app.control.broadcast("stats", reply=True), "the worker answers")
print([event["args"] for event in heard], [answer["same@host"]["pid"] for answer in answers])
