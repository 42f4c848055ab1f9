"""A node in a container with a memory limit. Docker must be local, and not rootless."""

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

from .servers import Node, Options
from .waiting import TIMEOUT_S, RigError, check, until


def _docker(*words: object, stdin: bytes = b"") -> str:
    command = ["docker", *map(str, words)]
    done = subprocess.run(command, input=stdin, capture_output=True, timeout=TIMEOUT_S)
    check(done.returncode == 0, f"docker {words[0]}: {done.stderr.decode()}")
    return done.stdout.decode().strip()


class Container(Node):
    """The image is empty: the program and its libraries come from the host.

    With `tmpfs_bytes`, the data is in memory that counts against the limit. `cpu_weight` is
    relative to this process.
    """

    def __init__(
        self,
        directory: Path,
        options: Options,
        *,
        ram_bytes: int,
        tmpfs_bytes: int = 0,
        cpu_weight: int = 1,
        **arguments: Any,
    ) -> None:
        super().__init__(directory, options, **arguments)
        self._name, self._has_image = f"cairn-rig-{os.getpid()}-{self.port}", False
        self.program = os.path.realpath(shutil.which(self.program) or self.program)
        shared = [path for path in ("/usr", "/lib", "/lib64", self.program) if os.path.exists(path)]
        self.directory.mkdir()
        data = f"--volume={self.directory}:/data"
        self.options["dir"] = "/data/node"
        # This `docker run` is the process that the base class watches, and whose output it logs.
        self._within = [
            *("docker", "run", f"--name={self._name}", "--network=host", f"--user={os.getuid()}"),
            *(f"--memory={ram_bytes}", f"--memory-swap={ram_bytes}"),
            # A container does not inherit `nice`, so convert it to CPU shares.
            f"--cpu-shares={int(1024 * cpu_weight * 0.8 ** os.nice(0))}",
            f"--tmpfs=/data:size={tmpfs_bytes}" if tmpfs_bytes else data,
            *(f"--volume={path}:{path}:ro" for path in shared),
            self._name,
        ]

    def start(self) -> None:
        if not self._has_image:
            # Two zero blocks are an empty tar archive.
            _docker("import", "-", self._name, stdin=bytes(1024))
            self._has_image = True
        super().start()

        def find_pid() -> int:
            self.check_running()
            return int(self._exists() and self._state()["Pid"])

        self._pid = until(f"the container of {self.name}", find_pid)

    def _exists(self) -> bool:
        return bool(_docker("ps", "--all", "--quiet", f"--filter=name=^{self._name}$"))

    def _state(self) -> Any:
        return json.loads(_docker("inspect", "--format={{json .State}}", self._name))

    @property
    def pid(self) -> int:
        """The node's process ID on the host."""
        return self._pid

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        if self._process and self._exists():
            if how != signal.SIGKILL:
                _docker("stop", f"--signal={how.name}", self._name)
            _docker("rm", "--force", self._name)
        super().stop(signal.SIGKILL)

    def close(self) -> None:
        self.kill()
        if self._has_image:
            _docker("rmi", self._name)
            self._has_image = False

    def check_running(self) -> None:
        try:
            super().check_running()
        except RigError as error:
            if self._exists() and self._state()["OOMKilled"]:
                raise RigError(f"{self.name} was killed for lack of memory") from error
            raise

    def memory_bytes(self) -> tuple[int, int]:
        """Return the container's anonymous memory and its use of tmpfs."""
        lines = Path(f"/proc/{self.pid}/cgroup").read_text().splitlines()
        groups = dict(line.split(":", 2)[1:] for line in lines)
        group = f"memory{groups['memory']}" if "memory" in groups else groups[""]
        lines = Path(f"/sys/fs/cgroup/{group}/memory.stat").read_text().splitlines()
        stat = dict(line.split() for line in lines)
        return int(stat.get("anon") or stat["rss"]), int(stat["shmem"])
