"""Build hook that adds a release binary to the wheel and sets the platform tag."""

import os
import re
import struct
import sysconfig
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

_ELF_64_LITTLE_ENDIAN = b"\x7fELF\x02\x01"
_MACHINES = {21: "ppc64le", 62: "x86_64", 183: "aarch64", 243: "riscv64"}
_PT_INTERP = 3
# The minimum that Rust's standard library supports.
_GLIBC_MINOR_MIN = 17


class BinaryHook(BuildHookInterface[Any]):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":
            raise RuntimeError("This package is a binary: build a wheel and install that.")
        named = os.environ.get("CAIRN_BIN")
        if not named or not Path(named).is_file():
            raise RuntimeError(
                "CAIRN_BIN must be the path of a release binary. Make one with "
                "`cargo build --release --bin cairn`; it is target/release/cairn then."
            )
        binary = Path(named).resolve()
        build_data["force_include"][str(binary)] = "cairn_kv_server/cairn"
        notice = Path(self.root, "../../../node/lua/NOTICE").resolve()
        build_data["force_include"][str(notice)] = "cairn_kv_server/NOTICE"
        build_data["pure_python"] = False
        build_data["tag"] = f"py3-none-{_platform(binary.read_bytes())}"


def _platform(binary: bytes) -> str:
    """Derive the platform tag from the binary, which may have been built elsewhere."""
    machine = _MACHINES.get(int.from_bytes(binary[18:20], "little"))
    if not binary.startswith(_ELF_64_LITTLE_ENDIAN) or machine is None:
        return re.sub(r"[-.]", "_", sysconfig.get_platform())
    loader = _loader(binary)
    if loader is None:
        # A static binary needs no C library, regardless of the glibc version strings in it.
        return f"manylinux_2_{_GLIBC_MINOR_MIN}_{machine}.musllinux_1_1_{machine}"
    if b"musl" in loader:
        return f"musllinux_1_2_{machine}"
    asked_for = [int(minor) for minor in re.findall(rb"GLIBC_2\.(\d+)", binary)]
    return f"manylinux_2_{max([_GLIBC_MINOR_MIN, *asked_for])}_{machine}"


def _loader(binary: bytes) -> bytes | None:
    """Return an ELF binary's dynamic loader path, or None if it is static."""
    [table] = struct.unpack_from("<Q", binary, 32)
    entry_bytes, entries = struct.unpack_from("<HH", binary, 54)
    for at in range(table, table + entries * entry_bytes, entry_bytes):
        kind, _, offset, _, _, size = struct.unpack_from("<IIQQQQ", binary, at)
        if kind == _PT_INTERP:
            return binary[offset : offset + size]
    return None
