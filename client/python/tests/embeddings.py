"""A fake embeddings endpoint and model hub."""

from __future__ import annotations

import json
import re
import threading
import time
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

SYNONYMS = {"beagle": "dog", "cello": "instrument", "oslo": "city", "owns": "has"}
DIMENSIONS = 512


def vector(model: str, text: str) -> list[int]:
    """A bag of words in which synonyms coincide. Different models are incompatible."""
    counts = [0] * DIMENSIONS
    for word in re.findall(r"[a-z]+", text.lower()) or [""]:
        counts[zlib.crc32((model + SYNONYMS.get(word, word)).encode()) % DIMENSIONS] += 1
    return counts


class Service(ThreadingHTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.failure: tuple[int, Any] | None = None
        self.key: str | None = None
        self.embedded: list[str] = []
        self.files: dict[str, bytes] = {}
        # The time and the Authorization header of each request.
        self.requests: list[tuple[float, str | None]] = []
        self.retry_after: str | None = None
        self.text_bytes_max = 1000
        # Where downloads are redirected. By default, to another path of this server.
        self.storage_url = ""
        self.responsive = threading.Event()
        self.responsive.set()

    def options(self, model: str = "one") -> list[str]:
        return ["--embeddings", model, "--embeddings-url", f"{self.url}/v1"]

    def embed(self, model: str, texts: list[str], authorization: str) -> tuple[int, Any]:
        self.responsive.wait()
        if self.failure:
            return self.failure
        if self.key and authorization != f"Bearer {self.key}":
            return 401, f"wrong key: {authorization}"
        if len(texts) > 10 or any(
            len(text) > self.text_bytes_max or "forbidden" in text for text in texts
        ):
            return 400, "rejected input"
        self.embedded += texts
        rows = [{"index": at, "embedding": vector(model, text)} for at, text in enumerate(texts)]
        return 200, {"data": rows[::-1]}


class Handler(BaseHTTPRequestHandler):
    server: Service

    def do_POST(self) -> None:
        assert self.path == "/v1/embeddings"
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.requests.append((time.monotonic(), self.headers["Authorization"]))
        status, reply = self.server.embed(
            body["model"], body["input"], self.headers["Authorization"]
        )
        self.answer(status, json.dumps(reply).encode())

    def do_GET(self) -> None:
        self.server.requests.append((time.monotonic(), self.headers["Authorization"]))
        if self.server.failure:
            return self.answer(self.server.failure[0], b"")
        if self.path.startswith(start := "/owner/model/resolve/main/"):
            moved = f"{self.server.storage_url}/stored/{self.path.removeprefix(start)}"
            return self.answer(307, b"", Location=moved)
        content = self.server.files.get(self.path.removeprefix("/stored/"), b"")
        return self.answer(200 if content else 404, content)

    def answer(self, status: int, body: bytes, **headers: str) -> None:
        self.send_response(status)
        if status >= 400 and self.server.retry_after:
            headers["Retry-After"] = self.server.retry_after
        for name, value in headers.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        pass


@contextmanager
def serving() -> Iterator[Service]:
    with Service() as service:
        threading.Thread(target=service.serve_forever, args=[0.02]).start()
        try:
            yield service
        finally:
            service.responsive.set()
            service.shutdown()
