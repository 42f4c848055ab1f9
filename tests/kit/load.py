"""A light load that measures interference, and percentiles."""

import json
import math
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from select import select

from .resp import HOST, Connection
from .waiting import check

_KEY = "kit:bystander"


def percentile(values: Iterable[float], percent: float) -> float:
    """Return the smallest value that `percent` % of the values do not exceed."""
    ordered = sorted(values)
    # Rounding keeps 99.9 % of 1,000 from exceeding 999.
    return ordered[max(1, math.ceil(round(len(ordered) * percent / 100, 6))) - 1]


@dataclass
class Reads:
    # The start and end of each read, by `time.monotonic`.
    spans: list[tuple[float, float]] = field(default_factory=list)
    misses: int = 0

    @property
    def waits_ms(self) -> list[float]:
        return [(end - start) * 1000 for start, end in self.spans]


@contextmanager
def bystander(port: int, host: str = HOST, interval_s: float = 0.001) -> Iterator[Reads]:
    """Read a small key repeatedly during the block, and then fill in the result.

    The reader is a new process, so that it shares no lock or thread with the caller. It writes the
    key first, and deletes it at the end. Any error fails the run.
    """
    code = f"import kit.load; kit.load._read({port}, {host!r}, {interval_s})"
    words, pipe, reads = [sys.executable, "-B", "-c", code], subprocess.PIPE, Reads()
    with subprocess.Popen(words, stdin=pipe, stdout=pipe, cwd=Path(__file__).parents[1]) as reader:
        try:
            check(reader.stdout and reader.stdout.readline(), "the bystander did not start")
            yield reads
        finally:
            result, _ = reader.communicate()
    check(reader.returncode == 0, "a read of the bystander failed")
    reads.spans, reads.misses = json.loads(result)


def _read(port: int, host: str, interval_s: float) -> None:
    spans: list[tuple[float, float]] = []
    misses = 0
    with Connection(port, host) as connection:
        connection.call("SET", _KEY, "x" * 100)
        print("ready", flush=True)
        # The parent closes standard input to stop this.
        while not (spans and select([sys.stdin], [], [], interval_s)[0]):
            start = time.monotonic()
            misses += connection.call("GET", _KEY) is None
            spans.append((start, time.monotonic()))
        connection.call("DEL", _KEY)
    print(json.dumps([spans, misses]))
