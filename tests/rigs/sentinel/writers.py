"""Runs a program from `clients/` and records its output.

Each writes consecutive numbers from 0 at intervals, for several minutes. It prints `ok N` for an
acknowledged write and `error TEXT` otherwise. A queue worker prints `done N`.
"""

import subprocess
import threading
import time
from itertools import pairwise

from servers import DATA, ask, wait_until


class Writer:
    def __init__(self, name: str, command: list[str], *, is_queue: bool = False) -> None:
        self.name, self.is_queue = name, is_queue
        self.lines: list[tuple[float, str, str]] = []
        self.process = subprocess.Popen(
            command, stdout=subprocess.PIPE, text=True, start_new_session=True
        )
        threading.Thread(target=self.listen, daemon=True).start()

    def listen(self) -> None:
        for line in self.process.stdout or ():
            word, _, rest = line.strip().partition(" ")
            self.lines.append((time.monotonic(), word, rest))

    def said(self, wanted: str, until: float) -> list[str]:
        return [rest for at, word, rest in self.lines if word == wanted and at <= until]

    def served(self) -> list[float]:
        """Returns the times of acknowledged writes or completed jobs."""
        return [at for at, word, _ in self.lines if word == ("done" if self.is_queue else "ok")]

    def catch_up(self) -> None:
        """Waits until ten new writes have been served."""
        last = max(map(int, self.said("ok", time.monotonic())))
        word = "done" if self.is_queue else "ok"
        wait_until(lambda: int(self.said(word, time.monotonic())[-1]) > last + 10, self.name)

    def longest_pause_seconds(self, start: float, end: float) -> float:
        moments = [start, *(at for at in self.served() if start < at < end), end]
        return max(later - earlier for earlier, later in pairwise(moments))

    def lost(self, master: str, until: float) -> int:
        """Acknowledged numbers that the master lacks, or jobs that no worker has done."""
        if self.is_queue:
            found = self.said("done", time.monotonic())
        else:
            found = ask(master, DATA, f"LRANGE {self.name} 0 -1")
        return len(set(self.said("ok", until)) - set(found))

    def end(self) -> None:
        self.process.kill()
        self.process.wait()
