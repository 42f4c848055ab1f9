"""A local Cairn server as a context manager."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from ._forks import close_in_children, scratch_directory

_START_SECONDS = 30
_STOP_SECONDS = 30
# Time allowed for the server of a killed process to release its directory.
_IN_USE_SECONDS = 10

# The shell stops the server on a line of input or EOF, so it also does so if Python is killed.
_WATCH = """
exec 3<&0
"$@" 3<&- </dev/null &
server=$!
{ read -r _ <&3; kill "$server"; } 2>/dev/null &
wait "$server"
status=$?
kill $! 2>/dev/null
exit $status
"""


@contextmanager
def server(
    directory: str | os.PathLike[str] | None = None,
    *,
    port: int = 0,
    options: Sequence[str] = (),
) -> Iterator[str]:
    """Run a local Cairn server and yield its URL.

    ```python
    with cairn_kv.server("./memory") as url:
        ...
    ```

    Args:
        directory: The data directory, which persists across restarts. Defaults to a temporary
            directory that is deleted on exit.
        port: The port to listen on, on 127.0.0.1 only. Defaults to any free port.
        options: Extra arguments from `cairn --help-all`, such as `["--memory", "512mb"]`.

    Raises:
        RuntimeError: If no server binary is found or the server fails to start.
    """
    program, owner = _program(), os.getpid()
    with scratch_directory() as scratch:
        data = Path(directory) if directory is not None else Path(scratch, "data")
        console = [] if "--http-port" in options else ["--http-port", "0"]
        words = [program, "--dir", str(data), "--port", str(port), *console, *options]
        process, url = _start(words, Path(scratch, "log"))
        try:
            yield url
        finally:
            if os.getpid() == owner:
                _stop(process)


def _start(words: list[str], log: Path) -> tuple[subprocess.Popen[bytes], str]:
    """Start a server, retrying while a previous one still holds the directory."""
    deadline = time.monotonic() + _START_SECONDS
    while True:
        with log.open("wb") as output:
            process = subprocess.Popen(
                ["/bin/sh", "-c", _WATCH, "cairn", *words],
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                # `CAIRN_` variables are meant for another server, so this one does not get them.
                env={name: value for name, value in os.environ.items() if name[:6] != "CAIRN_"},
                # Only Python should receive Ctrl-C. It then stops the server gracefully.
                start_new_session=True,
            )
        assert process.stdin is not None
        close_in_children(process.stdin)
        try:
            return process, _url(process, log, deadline)
        except _InUseError as error:
            if time.monotonic() > deadline - _START_SECONDS + _IN_USE_SECONDS:
                raise RuntimeError(str(error)) from None
            time.sleep(0.05)
        except BaseException:
            _stop(process)
            raise


class _InUseError(Exception):
    """The directory is in use by another server."""


def _program() -> str:
    """Find the server binary: CAIRN_BIN, then cairn-kv-server, then PATH."""
    if named := os.environ.get("CAIRN_BIN"):
        return named
    try:
        from cairn_kv_server import program
    except ImportError:
        found = shutil.which("cairn")
    else:
        return str(program())
    if found is None:
        raise RuntimeError(
            "There is no Cairn server on this machine: pip install ./client/python/server in a "
            "clone of Cairn, or set "
            "CAIRN_BIN to the path of a `cairn` binary."
        )
    return found


def _url(process: subprocess.Popen[bytes], log: Path, deadline: float) -> str:
    """Wait until the server logs that it is ready, and return its URL."""
    while time.monotonic() < deadline:
        ended = process.poll() is not None
        text = _text(log)
        if ready := re.search(r"ready on 127\.0\.0\.1:(\d+)", text):
            return f"redis://127.0.0.1:{ready[1]}"
        if ended:
            kind = _InUseError if "is in use by the process" in text else RuntimeError
            raise kind(f"Cairn did not start:\n{text}")
        time.sleep(0.005)
    raise RuntimeError(f"Cairn was not ready after {_START_SECONDS} seconds:\n{_text(log)}")


def _text(log: Path) -> str:
    return log.read_text(errors="replace").strip()


def _stop(process: subprocess.Popen[bytes]) -> None:
    """Stop the server gracefully with SIGTERM, or kill it after a timeout."""
    assert process.stdin is not None
    # Closing the pipe is not enough: a child forked by a library may hold it open.
    with suppress(BrokenPipeError), process.stdin:
        process.stdin.write(b"\n")
    try:
        process.wait(_STOP_SECONDS)
    except subprocess.TimeoutExpired:
        # Acknowledged writes survive SIGKILL.
        os.killpg(process.pid, 9)
        process.wait()
