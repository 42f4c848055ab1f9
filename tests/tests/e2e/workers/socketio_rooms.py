"""python-socketio: broadcasts across two servers through RedisManager."""

import logging
import threading

import common
import socketio
from engineio.payload import Payload
from werkzeug.serving import make_server

logging.getLogger("werkzeug").setLevel(logging.ERROR)
# A client drops responses with more events than this (default 16).
Payload.max_decode_packets = 1_000_000


class Site:
    """A server with one client, which is in the room."""

    def __init__(self):
        manager = socketio.RedisManager(common.url())
        self.server = socketio.Server(client_manager=manager, async_mode="threading")
        self.server.on("connect", lambda sid, _: self.server.enter_room(sid, "room"))
        web = make_server("127.0.0.1", 0, socketio.WSGIApp(self.server), threaded=True)
        web.daemon_threads = True
        threading.Thread(target=web.serve_forever, daemon=True).start()
        self.heard = []
        self.client = socketio.Client()
        self.client.on("number", self.heard.append)
        self.client.connect(f"http://127.0.0.1:{web.port}")


def main():
    sites = [Site(), Site()]
    # An emitter external to both servers.
    outside = socketio.RedisManager(common.url(), write_only=True)

    def reach_all(number):
        """Emits a number until both clients receive it, since pub/sub does not buffer."""

        def is_heard():
            outside.emit("number", number, room="room")
            return all(number in site.heard for site in sites)

        common.wait_for(is_heard, f"both clients hear {number}")

    reach_all(0)
    numbers = range(1, common.TASKS + 1)
    for number in numbers:
        if number == common.TASKS // 2:
            common.half_way()
        # Rotate among the external emitter and the two servers.
        sender = [outside, sites[0].server, sites[1].server][number % 3]
        sender.emit("number", number, room="room")
    reach_all(common.TASKS + 1)
    for site in sites:
        if not common.TROUBLE:
            # Each event is handled on its own thread, so the final one may overtake others.
            common.wait_for(lambda: set(numbers) <= set(site.heard), "every number is heard")
            heard = sorted(number for number in site.heard if number in numbers)
            assert heard == list(numbers), f"some came twice: {heard}"
        site.client.disconnect()


if __name__ == "__main__":
    main()
    # The server threads never exit on their own.
    import os

    os._exit(0)
