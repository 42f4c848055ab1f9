"""Runs the code blocks of frameworks.md verbatim."""

from __future__ import annotations

import re
from pathlib import Path

from tests.fixtures.mocked_model_provider import MockedModelProvider

from conftest import Nodes
from test_deepagents import Scripted

PAGE = Path(__file__).parents[3] / "client/python/docs/frameworks.md"


def test_the_blocks_run(nodes: Nodes) -> None:
    blocks = re.findall(r"^```python\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    models = [Scripted(messages=iter([])), None, MockedModelProvider([])]
    for block, model in zip(blocks, models, strict=True):
        exec(block.replace("redis://localhost:6379", nodes.url), {"model": model})
