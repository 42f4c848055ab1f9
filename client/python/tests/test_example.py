"""The example agent, killed mid-run."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

AGENT = Path(__file__).parents[1] / "examples" / "agent.py"

# Shorten the agent's sleeps tenfold.
FASTER = """
import runpy, sys, time
sleep = time.sleep
time.sleep = lambda seconds: sleep(seconds / 10)
runpy.run_path(sys.argv[1], run_name="__main__")
"""


def _start(directory: Path) -> subprocess.Popen[str]:
    words = [sys.executable, "-u", "-c", FASTER, str(AGENT)]
    return subprocess.Popen(words, cwd=directory, stdout=subprocess.PIPE, text=True)


def test_the_agent_goes_on_after_kill_9(tmp_path: Path) -> None:
    first = _start(tmp_path)
    assert first.stdout
    seen = []
    while len(seen) < 2:
        line = first.stdout.readline()
        assert line, "the agent ended by itself"
        if line.startswith("written"):
            seen.append(line.partition(": ")[2])
    first.kill()
    first.wait()
    output, _ = _start(tmp_path).communicate()
    lines = output.splitlines(keepends=True)
    remembered = [line.partition(": ")[2] for line in lines if line.startswith("remembered")]
    written = [line.partition(": ")[2] for line in lines if line.startswith("written")]
    # It may have been killed between storing a chapter and printing it.
    assert remembered[:2] == seen
    assert [line[:2] for line in remembered + written] == ["1.", "2.", "3.", "4.", "5.", "6."]
