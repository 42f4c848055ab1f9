"""A put skips the messages that are stored, and never mistakes another message for one."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator
from datetime import date
from enum import StrEnum
from typing import Any
from uuid import UUID

import pytest
import redis
from langchain_core.messages import AIMessage, BaseMessage, HumanMessage, ToolMessage
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer

from cairn_kv.langgraph import CairnSaver

from .test_encrypted import AES, Wrapped
from .test_threads import _config, _put

THREAD = _config("t")


class Color(StrEnum):
    RED = "red"


@pytest.fixture
def client(far_url: str) -> Iterator[redis.Redis]:
    with redis.Redis.from_url(far_url) as made:
        yield made


@pytest.fixture(params=[{}, {"serde": AES}, {"compress": True}], ids=["plain", "aes", "zstd"])
def saver(client: redis.Redis, prefix: str, request: pytest.FixtureRequest) -> CairnSaver:
    return CairnSaver(client, prefix=prefix, **request.param)


@pytest.fixture
def on_dump(monkeypatch: pytest.MonkeyPatch) -> Callable[[Callable[[Any], object]], None]:
    """Sets a function that sees each message before LangGraph's serializer does."""
    original = JsonPlusSerializer.dumps_typed

    def watch(see: Callable[[Any], object]) -> None:
        def dumps_typed(self: JsonPlusSerializer, value: Any) -> Any:
            if isinstance(value, BaseMessage):
                see(value)
            return original(self, value)

        monkeypatch.setattr(JsonPlusSerializer, "dumps_typed", dumps_typed)

    return watch


def _chat(length: int) -> list[BaseMessage]:
    return [HumanMessage(f"{at} " * 300, id=str(at)) for at in range(length)]


def _latest(saver: CairnSaver) -> list[BaseMessage]:
    return saver.get(THREAD)["channel_values"]["messages"]


def test_only_new_messages_are_serialized(saver: CairnSaver, on_dump: Any) -> None:
    first = _put(saver, THREAD, "1", messages=_chat(30))
    on_dump((dumped := []).append)
    _put(saver, first, "2", messages=[*_latest(saver), *_chat(33)[30:]])
    assert [message.id for message in dumped] == ["30", "31", "32"]
    assert _latest(saver) == _chat(33)


def test_every_edit_in_place_is_stored(saver: CairnSaver) -> None:
    call = AIMessage("", tool_calls=[{"name": "add", "args": {"a": 1}, "id": "c"}])
    result = ToolMessage("2", tool_call_id="c")
    messages = [call, result, *_chat(8)]
    # Neighbors are equal in Python, or would be packed alike.
    artifacts = [1, True, 1.0, 0.0, -0.0, {"a": 1, "b": 2}, {"b": 2, "a": 1}, "red", Color.RED]
    artifacts += ["2027-01-01", date(2027, 1, 1), str(UUID(int=1)), UUID(int=1), {1: 2}, {1: 3}]
    edits = [
        lambda: setattr(call, "content", "edited"),
        lambda: call.tool_calls[0]["args"].update(a=2),
        lambda: setattr(call, "undeclared", 1),
        *(lambda one=one: setattr(result, "artifact", one) for one in artifacts),
    ]
    parent = _put(saver, THREAD, "00", messages=messages)
    for number, edit in enumerate(edits, 1):
        edit()
        parent = _put(saver, parent, f"{number:02}", messages=messages)
        wanted = saver.serde.loads_typed(saver.serde.dumps_typed(messages))
        assert repr(_latest(saver)) == repr(wanted)


def test_an_edit_during_a_put_affects_no_later_one(saver: CairnSaver, on_dump: Any) -> None:
    on_dump(lambda message: setattr(message, "content", "edited"))
    first = _put(saver, THREAD, "1", messages=_chat(1))
    on_dump(id)
    _put(saver, first, "2", messages=_chat(1))
    assert _latest(saver) == _chat(1)


@pytest.mark.parametrize("length", [1, 8])
def test_pruned_messages_are_sent_again(saver: CairnSaver, length: int) -> None:
    first = _put(saver, THREAD, "1", messages=_chat(9))
    second = _put(saver, first, "2", messages=[])
    saver.prune(["t"])
    _put(saver, second, "3", messages=_chat(length))
    assert _latest(saver) == _chat(length)


@pytest.mark.parametrize("serde", [AES, Wrapped()], ids=["aes", "wrapped"])
def test_a_copy_that_encrypts_reuses_no_plaintext(
    client: redis.Redis, prefix: str, serde: Any
) -> None:
    plain, messages = CairnSaver(client, prefix=prefix), [HumanMessage("a secret")]
    first = _put(plain, THREAD, "1", messages=messages)
    (saver := copy.copy(plain)).serde = serde
    _put(saver, first, "2", messages=messages)
    saver.prune(["t"])
    assert _latest(saver) == messages
    assert b"a secret" not in b"".join(client.hvals(f"{prefix}:thread:{{t}}"))
