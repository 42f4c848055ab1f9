"""Serves a small Hugging Face embedding model through an OpenAI-compatible API.

    python model.py COMMAND...

Runs the command with OPENAI_BASE_URL set, so that each library uses its normal embedding path.
"""

from __future__ import annotations

import base64
import json
import os
import struct
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from remember import embed


class Embeddings(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        if not self.path.endswith("/embeddings"):
            self.send_error(404, "this model only embeds")
            return
        asked = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        texts = [asked["input"]] if isinstance(asked["input"], str) else asked["input"]
        is_packed = asked.get("encoding_format") == "base64"
        data = [
            {"object": "embedding", "index": at, "embedding": _pack(one) if is_packed else one}
            for at, one in enumerate(embed(texts))
        ]
        usage = {"prompt_tokens": 0, "total_tokens": 0}
        body = json.dumps({"object": "list", "model": asked["model"], "data": data, "usage": usage})
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_: object) -> None:
        """Disable request logging."""


def _pack(vector: list[float]) -> str:
    return base64.b64encode(struct.pack(f"<{len(vector)}f", *vector)).decode()


with ThreadingHTTPServer(("127.0.0.1", 0), Embeddings) as server:
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}/v1"
    names = {"OPENAI_BASE_URL": url, "OPENAI_API_BASE": url, "OPENAI_API_KEY": "none"}
    sys.exit(subprocess.run(sys.argv[1:], env=os.environ | names, check=False).returncode)
