"""Writes that arrive twice, because the connection broke after the first was executed."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from langgraph.checkpoint.base import empty_checkpoint
from langgraph.checkpoint.base.id import uuid6
from langgraph.checkpoint.serde.types import _TranscriptEntry, _TranscriptWrite

from cairn_kv.langgraph import CairnSaver, CairnStore

from .cut import Proxy

THREAD: Any = {"configurable": {"thread_id": "t", "checkpoint_ns": ""}}


@pytest.fixture
def proxy(url: str) -> Iterator[Proxy]:
    with Proxy(url) as made:
        yield made


@pytest.fixture
def direct(url: str, prefix: str) -> Iterator[CairnSaver]:
    with CairnSaver.from_conn_string(url, prefix=prefix) as made:
        yield made


@pytest.fixture
def cut(proxy: Proxy, prefix: str) -> Iterator[CairnSaver]:
    with CairnSaver.from_conn_string(proxy.url, prefix=prefix) as made:
        # Preload the scripts, so that the test's first EVALSHA executes.
        config = _put(made, {"configurable": {"thread_id": "other", "checkpoint_ns": ""}}, "x")
        made.put_writes(config, [("x", "y")], "task")
        made.delete_thread("other")
        yield made


def _put(saver: CairnSaver, config: Any, text: str, **values: Any) -> Any:
    checkpoint = empty_checkpoint()
    # Later checkpoints have higher ids.
    checkpoint["id"] = str(uuid6(clock_seq=1))
    checkpoint["channel_values"] = {"text": text, **values}
    versions = {channel: saver.get_next_version(None, None) for channel in ("text", *values)}
    checkpoint["channel_versions"] = versions
    return saver.put(config, checkpoint, {"source": "loop", "step": 1}, versions)


def _texts(saver: CairnSaver) -> list[str]:
    return [found.checkpoint["channel_values"]["text"] for found in saver.list(THREAD)]


def test_each_write_is_there_once(proxy: Proxy, cut: CairnSaver, direct: CairnSaver) -> None:
    proxy.cut_next_script()
    first = _put(cut, THREAD, "first")
    proxy.cut_next_script()
    cut.put_writes(first, [("text", "written"), ("text", "again")], "task")
    proxy.cut_next_script()
    entries = [_TranscriptEntry(1, "m1", "hello")]
    _put(cut, first, "second", log=_TranscriptWrite("log", 0, 1, entries))
    assert proxy.cuts == 3
    second, stored = direct.list(THREAD)
    assert [second.checkpoint["channel_values"]["text"], _texts(direct)] == [
        "second",
        ["second", "first"],
    ]
    assert stored.pending_writes == [("task", "text", "written"), ("task", "text", "again")]
    log = direct.get_transcript(config=THREAD, ref=second.checkpoint["channel_values"]["log"])
    assert log.entries == entries


def test_a_late_copy_undoes_nothing(proxy: Proxy, cut: CairnSaver, direct: CairnSaver) -> None:
    """Another client writes between a write and its duplicate."""
    _put(cut, THREAD, "old")
    proxy.cut_next_script(lambda: _put(direct, THREAD, "new"))
    cut.delete_thread("t")
    assert _texts(direct) == ["new"]
    proxy.cut_next_script(lambda: direct.delete_thread("t"))
    _put(cut, THREAD, "deleted since")
    assert _texts(direct) == []
    assert proxy.cuts == 2


@pytest.mark.parametrize(
    ("write", "left"),
    [
        (lambda store: store.put(("n",), "k", {"by": "first"}), {"by": "second"}),
        (lambda store: store.delete(("n",), "k"), {"by": "second"}),
    ],
)
def test_a_late_copy_of_an_item_undoes_nothing(
    url: str, proxy: Proxy, prefix: str, write: Callable[[CairnStore], None], left: dict[str, str]
) -> None:
    with (
        CairnStore.from_conn_string(proxy.url, prefix=prefix) as cut,
        CairnStore.from_conn_string(url, prefix=prefix) as direct,
    ):
        cut.put(("n",), "k", {"by": "nobody"})
        proxy.cut_next_script(lambda: direct.put(("n",), "k", {"by": "second"}))
        write(cut)
        assert proxy.cuts == 1
        found = direct.get(("n",), "k")
        assert found is not None
        assert found.value == left
