"""What a server sees of an encrypted thread."""

from __future__ import annotations

import base64
import json
from pathlib import Path
from typing import Any, TypedDict

import pytest
import redis
from langgraph.checkpoint.serde.encrypted import EncryptedSerializer
from langgraph.graph import START, StateGraph

from cairn_kv.langgraph import CairnSaver

from .test_full import THREAD, said, say
from .test_graphs import graph_with

AES = EncryptedSerializer.from_pycryptodome_aes(key=b"sixteen byte key")
PATIENTS = {"ada@example.org": "flu", "": ["a long finding " * 9] * 9, "0": {"inner secret": True}}
# Version 0.1.0 wrote this thread, for one run of `records` with these patients.
OLD_THREAD = Path(__file__).parent / "fixtures/encrypted-thread-0.1.0.json"


class Wrapped:
    """An encrypting serializer that is not an `EncryptedSerializer`."""

    dumps_typed, loads_typed = AES.dumps_typed, AES.loads_typed


def records(saver: CairnSaver) -> Any:
    builder = StateGraph(TypedDict("State", {"patients": dict, "visits": int}))
    builder.add_node("visit", lambda state: {"visits": state.get("visits", 0) + 1})
    return builder.add_edge(START, "visit").compile(checkpointer=saver)


def _stored(client: redis.Redis, prefix: str, thread: str = "t") -> bytes:
    fields = client.hgetall(f"{prefix}:thread:{{{thread}}}")
    return b"".join(name + value for name, value in fields.items())


@pytest.mark.parametrize("serde", [AES, Wrapped()], ids=["aes", "wrapped"])
def test_the_keys_of_dicts_are_encrypted(url: str, prefix: str, serde: Any) -> None:
    client = redis.Redis.from_url(url)
    graph = records(CairnSaver(client, prefix=prefix, serde=serde))
    graph.invoke({"patients": PATIENTS}, THREAD)
    for secret in (b"ada@example", b"a long finding", b"inner secret"):
        assert secret not in _stored(client, prefix)
    assert list(graph.get_state(THREAD).values["patients"].items()) == list(PATIENTS.items())


def test_two_threads_share_no_ciphertext(url: str, prefix: str) -> None:
    client = redis.Redis.from_url(url)
    graph = records(CairnSaver(client, prefix=prefix, serde=AES))
    nonces = []
    for thread in ("t", "u"):
        config = {"configurable": {"thread_id": thread}}
        graph.invoke({"patients": PATIENTS}, config)
        graph.get_state(config)
        after = _stored(client, prefix, thread).split(b"+aes")[1:]
        nonces.append({ciphertext[:16] for ciphertext in after})
    assert len(nonces[0]) > 5
    assert not nonces[0] & nonces[1]


def test_encrypted_messages_are_stored_once(url: str, prefix: str) -> None:
    client = redis.Redis.from_url(url)
    for turn in range(12):
        # A new saver per turn simulates a new process.
        say(graph := graph_with("add_messages", CairnSaver(client, prefix=prefix, serde=AES)), turn)
    assert b"answer" not in _stored(client, prefix)
    assert len(_stored(client, prefix)) < 12 * 9000
    assert len(said(graph)) == 12


def test_a_thread_of_version_0_1_0_reads_and_loses_its_clear_keys(url: str, prefix: str) -> None:
    client, data = redis.Redis.from_url(url), f"{prefix}:thread:{{t}}"
    old = json.loads(OLD_THREAD.read_text())
    client.hset(data, mapping=dict([map(base64.b64decode, pair) for pair in old["data"]]))
    client.zadd(f"{data}:index", {base64.b64decode(member): 0 for member in old["index"]})
    saver = CairnSaver(client, prefix=prefix, serde=AES)
    graph = records(saver)
    assert b"ada@example" in _stored(client, prefix)
    assert graph.get_state(THREAD).values == {"patients": PATIENTS, "visits": 1}
    assert len(list(graph.get_state_history(THREAD))) == 3
    graph.invoke({"visits": 5}, THREAD)
    saver.prune(["t"])
    assert graph.get_state(THREAD).values == {"patients": PATIENTS, "visits": 6}
    assert b"ada@example" not in _stored(client, prefix)
