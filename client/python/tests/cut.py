"""A proxy that breaks connections at the worst moment: after execution, before the reply."""

from __future__ import annotations

import select
import socket
import threading
from collections.abc import Callable
from urllib.parse import urlsplit


class Proxy:
    """Forwards traffic between clients and a server."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self._server = (parts.hostname, parts.port)
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.url = f"redis://127.0.0.1:{self._listener.getsockname()[1]}"
        self.cuts = 0
        self._meanwhile: Callable[[], object] | None = None
        threading.Thread(target=self._accept, daemon=True).start()

    def __enter__(self) -> Proxy:
        return self

    def __exit__(self, *_: object) -> None:
        self._listener.close()

    def cut_next_script(self, meanwhile: Callable[[], object] = lambda: None) -> None:
        """Drop the next script's reply, and run `meanwhile` before disconnecting."""
        self.cut_next(b"EVALSHA", meanwhile)

    def cut_next(self, word: bytes, meanwhile: Callable[[], object]) -> None:
        """Like `cut_next_script`, for the next request that contains `word`."""
        self._word, self._meanwhile = word, meanwhile

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            threading.Thread(target=self._serve, args=(client,), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        cutting = None
        with client, socket.create_connection(self._server) as server:
            while True:
                ready, _, _ = select.select([client, server], [], [])
                if client in ready:
                    request = client.recv(1 << 20)
                    if not request:
                        return
                    if self._meanwhile is not None and self._word in request:
                        cutting, self._meanwhile = self._meanwhile, None
                    server.sendall(request)
                if server in ready:
                    reply = server.recv(1 << 20)
                    if not reply:
                        return
                    if cutting is not None:
                        # The script has been executed, or there would be no reply.
                        assert not reply.startswith(b"-"), reply
                        cutting()
                        self.cuts += 1
                        return
                    client.sendall(reply)
