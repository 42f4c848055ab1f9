"""Helpers for running the `cairn` CLI."""

from __future__ import annotations

import json
import os
import subprocess
from typing import Any

PROGRAM = os.environ.get("CAIRN_BIN", "cairn")


class Tool:
    """A subcommand with its connection options."""

    def __init__(self, *words: str) -> None:
        self._words = [PROGRAM, *words]

    def __call__(self, *words: object, code: int = 0) -> Any:
        return json.loads(self._run(*words, "--json", code=code).stdout)

    def text(self, *words: object) -> str:
        return self._run(*words, code=0).stdout

    def refusal(self, *words: object, code: int = 1) -> str:
        return self._run(*words, code=code).stderr

    def _run(self, *words: object, code: int) -> subprocess.CompletedProcess[str]:
        line = [*self._words, *map(str, words)]
        done = subprocess.run(line, input="", capture_output=True, text=True, timeout=120)
        assert done.returncode == code, done.stderr
        return done
