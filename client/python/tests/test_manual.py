"""Runs the manual's Python blocks verbatim, except for port numbers."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

import cairn_kv

from .conftest import free_port
from .test_artifacts import mapping_of

ROOT = Path(__file__).parents[3]
PACKAGE = ROOT / "client/python"


def _blocks(page: Path) -> list[str]:
    return re.findall(r"^```python\n(.*?)^```$", page.read_text(), re.MULTILINE | re.DOTALL)


PAGES = [ROOT / "README.md", PACKAGE / "README.md", PACKAGE / "server/README.md"]
PAGES += sorted(page for top in (ROOT, PACKAGE) for page in top.glob("docs/**/*.md"))
# tests/rigs/libraries has the frameworks, and runs this page.
PAGES.remove(PACKAGE / "docs/frameworks.md")


class Reader:
    """Runs one page's blocks in a shared namespace against a node."""

    def __init__(self, url: str, direct_port: int) -> None:
        self.url = url
        self._ports = {"6379": str(urlsplit(url).port), "7381": str(direct_port)}
        self._ports |= dict.fromkeys(("6380", "6381"), self._ports["6379"])
        # The manual leaves this function to its reader.
        self.names: dict[str, Any] = {"embed": lambda texts: [[len(t)] * 384 for t in texts]}

    def run(self, block: str) -> None:
        ports = re.findall(r"(?:port=|://[\w.]+:)(\d+)", block)
        addresses = re.findall(r"Redis\w*\(|rediss?://", block)
        assert len(ports) == len(addresses), f"this block must name its ports:\n{block}"
        assert set(ports) <= self._ports.keys(), f"this test has no node for:\n{block}"
        exec(
            re.sub(r"\b(6379|638[01]|7381)\b", lambda port: self._ports[port[0]], block), self.names
        )


@pytest.fixture
def reader(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Reader]:
    monkeypatch.chdir(tmp_path)
    direct = free_port()
    options = ["--memory", "256mb", "--direct-port", str(direct), "--allow-unauthenticated", "yes"]
    with cairn_kv.server(options=options) as url:
        yield Reader(url, direct)


@pytest.mark.parametrize(
    "page", [page for page in PAGES if _blocks(page)], ids=lambda page: str(page.relative_to(ROOT))
)
def test_the_blocks_of_a_page_run(reader: Reader, page: Path) -> None:
    for block in _blocks(page):
        if "transformers" not in block:
            reader.run(block)


def test_the_block_with_transformers_shares_the_memory_of_the_node(reader: Reader) -> None:
    pytest.importorskip("torch")
    pytest.importorskip("transformers")
    [block] = [block for page in PAGES for block in _blocks(page) if "transformers" in block]
    reader.names["cairn"] = cairn_kv.connect(reader.url)
    reader.run(block)
    with reader.names["model"].open() as version:
        file = mapping_of(next(iter(version.arrays().values())).ctypes.data)["inode"]
    weights = reader.names["network"].embeddings.word_embeddings.weight
    assert mapping_of(weights.data_ptr())["inode"] == file


def test_a_test_runs_each_example() -> None:
    # The example that needs a model runs with the libraries for agents, which have one.
    folders = (PACKAGE / "tests", ROOT / "tests/rigs/libraries")
    tests = "".join(test.read_text() for folder in folders for test in folder.glob("test_*.py"))
    for example in (PACKAGE / "examples").glob("*.py"):
        assert example.name in tests or f"{example.stem}.__file__" in tests
