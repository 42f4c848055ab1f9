"""Runs LMCache's client and Feast on more data than RAM. See README.md."""

from __future__ import annotations

import argparse
import importlib
import signal
import sys
import time
import traceback
from pathlib import Path

from nodes import Settings

# Imported on demand, since Feast takes seconds to load.
MODULES = {"lmcache": "chunks", "traps": "traps", "feast": "features"}


def main() -> None:
    parser = argparse.ArgumentParser(prog="run", description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--only", nargs="+", choices=MODULES, default=[*MODULES])
    parser.add_argument("--nodes", nargs="+", type=int, choices=(1, 3), default=[1, 3])
    parser.add_argument("--ram-mib", type=int, default=256)
    parser.add_argument("--data-mib", type=int)
    parser.add_argument("--chunk-mib", type=int, default=8)
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--row-kib", type=int, default=32)
    parser.add_argument("--lookup-s", type=float, default=10)
    parser.add_argument("--dir", type=Path, default=Path("/var/tmp"))
    parser.add_argument("--node-options", default="")
    given = vars(parser.parse_args())
    parts, node_counts = given.pop("only"), given.pop("nodes")
    given["data_mib"] = given["data_mib"] or 4 * given["ram_mib"]
    settings = Settings(**given)
    if not settings.binary.is_file():
        parser.error(f"{settings.binary} is not a file")
    # Unwind on SIGTERM too, so that the containers are removed.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    print(f"{settings.data_mib} MiB of data, {settings.ram_mib} MiB of RAM per node")
    failed = []
    for part in parts:
        for count in node_counts:
            name, start = f"{part} on {count} node(s)", time.monotonic()
            try:
                importlib.import_module(MODULES[part]).run(settings, count)
            except Exception:
                traceback.print_exc()
                failed.append(name)
            outcome = "FAILED" if name in failed else "ok"
            print(f"{name}: {outcome}, {time.monotonic() - start:.0f} s\n")
    if failed:
        sys.exit(f"Failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()
