"""The Cairn server's binary."""

import os
import sys
from pathlib import Path

__all__ = ["main", "program"]


def program() -> Path:
    """Return the binary's path."""
    return Path(__file__).with_name("cairn")


def main() -> None:
    """Entry point of the `cairn` command."""
    os.execv(program(), [str(program()), *sys.argv[1:]])
