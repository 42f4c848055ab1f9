"""The server wheel's platform tags."""

from __future__ import annotations

import platform
import re
import subprocess
from pathlib import Path

import pytest
from hatchling.builders.wheel import WheelBuilder

SERVER = Path(__file__).parents[1] / "server"
# A static glibc also contains such version strings.
PROGRAM = b'int puts(const char *); int main(void) { return puts("GLIBC_2.35"); }'


@pytest.fixture
def binary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("CAIRN_BIN", str(tmp_path / "cairn"))
    return tmp_path / "cairn"


def _compile(binary: Path, *options: str) -> None:
    subprocess.run(["gcc", "-xc", "-", "-o", binary, *options], input=PROGRAM, check=True)


def _platforms(binary: Path) -> list[str]:
    [wheel] = WheelBuilder(str(SERVER)).build(directory=str(binary.parent), versions=["standard"])
    return Path(wheel).stem.rpartition("-")[2].split(".")


@pytest.mark.parametrize("linking", ["-static", "-static-pie"])
def test_a_static_binary_runs_on_any_linux_of_its_machine(binary: Path, linking: str) -> None:
    _compile(binary, linking)
    here = platform.machine()
    assert _platforms(binary) == [f"manylinux_2_17_{here}", f"musllinux_1_1_{here}"]
    riscv = bytearray(binary.read_bytes())
    riscv[18] = 243
    binary.write_bytes(riscv)
    assert _platforms(binary) == ["manylinux_2_17_riscv64", "musllinux_1_1_riscv64"]


def test_a_dynamic_binary_needs_its_glibc(binary: Path) -> None:
    _compile(binary)
    [tag] = _platforms(binary)
    assert re.fullmatch(rf"manylinux_2_(3[5-9]|[4-9]\d)_{platform.machine()}", tag)
