"""Transcripts follow LangGraph's contract. Random puts are compared with its in-memory saver."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest
from langgraph.checkpoint.base import BaseCheckpointSaver, TranscriptConflictError, empty_checkpoint
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.checkpoint.serde.types import _TranscriptEntry, _TranscriptRef, _TranscriptWrite

from cairn_kv.langgraph import CairnSaver

from .conftest import Overtaken

THREAD: Any = {"configurable": {"thread_id": "t", "checkpoint_ns": ""}}


@pytest.fixture
def saver(url: str, prefix: str) -> Iterator[CairnSaver]:
    with CairnSaver.from_conn_string(url, prefix=prefix) as made:
        yield made


def _write(
    name: str, base: int, count: int, parent: str | None = None, fork: int | None = None
) -> _TranscriptWrite:
    seqs = range(base + 1, base + count + 1)
    entries = [_TranscriptEntry(seq, f"m{seq}", f"{name} {seq} " * 20) for seq in seqs]
    return _TranscriptWrite(name, base, base + count, entries, parent, fork)


def _put(
    saver: BaseCheckpointSaver[Any],
    id: str,
    parent: str | None,
    value: Any,
    *,
    carried: str | None = None,
) -> str:
    """Put a checkpoint and return the outcome. `carried` is an unchanged value's version."""
    checkpoint = empty_checkpoint() | {"id": id, "channel_values": {"log": value}}
    checkpoint["channel_versions"] = {"log": carried or f"{id}.0"}
    config: Any = {"configurable": {**THREAD["configurable"], "checkpoint_id": parent}}
    try:
        new_versions = {} if carried else checkpoint["channel_versions"]
        saver.put(config, checkpoint, {"step": 0}, new_versions)
    except (ValueError, TranscriptConflictError) as error:
        return type(error).__name__
    return "stored"


def _read(saver: BaseCheckpointSaver[Any], name: str, head: int) -> Any:
    try:
        return saver.get_transcript(config=THREAD, ref=_TranscriptRef(name, head))
    except ValueError:
        return "refused"


def test_random_puts_end_as_in_memory(saver: CairnSaver) -> None:
    outcomes = Counter(
        outcome for seed in range(5) for outcome in _compare(random.Random(seed), saver)
    )
    assert min(outcomes[name] for name in ("stored", "ValueError", "TranscriptConflictError")) > 20


def _compare(choose: random.Random, saver: CairnSaver) -> Iterator[str]:
    """Apply the same puts to both savers and compare the outcomes."""
    judge = InMemorySaver()
    saver.delete_thread("t")
    names = ["a", "b", "c", "d"]
    for step in range(150):
        # Occasionally repeat a checkpoint ID, as a retry would.
        id = f"{step - (choose.random() < 0.2):04}"
        known = [found.checkpoint["id"] for found in judge.list(THREAD, limit=6)]
        parent = choose.choice([None, *known])
        versions, ref = {}, None
        if parent is not None:
            above = judge.get({"configurable": {**THREAD["configurable"], "checkpoint_id": parent}})
            versions, ref = above["channel_versions"], above["channel_values"]["log"]
        name, base = ref or (choose.choice(names), 0)
        write: Any = _write(name, base, choose.randrange(3))
        if ref is not None and choose.random() < 0.3:
            at = choose.randrange(base + 2)
            write = _write(choose.choice(names), at, choose.randrange(3), name, at)
        if choose.random() < 0.1:
            write = _TranscriptRef(name, choose.randrange(base + 2))
        if choose.random() < 0.05:
            write = _write(name, choose.randrange(4), 1, None, choose.choice([None, 1]))
        carried = versions.get("log") if choose.random() < 0.1 else None
        expected = _put(judge, id, parent, write, carried=carried)
        assert _put(saver, id, parent, write, carried=carried) == expected, (step, write)
        yield expected
    for name in names:
        for head in range(12):
            assert _read(saver, name, head) == _read(judge, name, head)


def test_two_appends_at_the_same_moment_conflict(url: str, prefix: str, saver: CairnSaver) -> None:
    with Overtaken.from_url(url) as client:
        slow = CairnSaver(client, prefix=prefix)
        assert _put(slow, "1", None, _write("log", 0, 1)) == "stored"
        client.meanwhile = lambda: _put(saver, "2", "1", _write("log", 1, 1))
        assert _put(slow, "3", "1", _write("log", 1, 1)) == "TranscriptConflictError"
    assert [found.checkpoint["id"] for found in saver.list(THREAD)] == ["2", "1"]


def test_the_second_of_two_appends_hears_of_the_first(saver: CairnSaver) -> None:
    assert _put(saver, "1", None, _write("log", 0, 1)) == "stored"
    assert _put(saver, "2", "1", _write("log", 1, 1)) == "stored"
    assert _put(saver, "3", "1", _write("log", 1, 1)) == "TranscriptConflictError"
    assert [found.checkpoint["id"] for found in saver.list(THREAD)] == ["2", "1"]
