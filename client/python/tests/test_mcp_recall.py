"""Search in `cairn mcp`, with a fake model. `tests/rigs/recall` runs a real one."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator, Iterator
from email.utils import formatdate
from pathlib import Path
from typing import Any

import pytest

import cairn_kv
from cairn_kv import Client

from .conftest import until
from .embeddings import Service, serving
from .terminal import Tool
from .test_mcp import Agent, over_stdio, use_all_tools, work_at_once

DOG, CELLO, OSLO = "Ada has a beagle", "Bob plays cello", "Eve left Oslo"
RELEASED_INDEX = (
    "FT.CREATE mcp:memories PREFIX 1 mcp:memory: STOPWORDS 22 a an and are as at be by for in is "
    "of on or s t that the this to was with SCHEMA words TEXT made_us NUMERIC SORTABLE"
)


@pytest.fixture
def service() -> Iterator[Service]:
    with serving() as found:
        yield found


@pytest.fixture
def db(own: str) -> Iterator[Client]:
    with cairn_kv.connect(own) as client:
        yield client


def store_as_released(db: Client, *texts: str) -> None:
    """Store memories as the releases without embeddings do. Each text is its own id."""
    if not db.execute_command("FT._LIST"):
        db.execute_command(*RELEASED_INDEX.split())
    for text in texts:
        db.hset(f"mcp:memory:{text}", mapping={"text": text, "words": text, "made_us": 1})


def entries(db: Client) -> int:
    return len(db.keys("mcp:search:*"))


async def polling() -> AsyncIterator[None]:
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        yield
        await asyncio.sleep(0.05)
    pytest.fail("this did not come true")


async def finds(agent: Agent, query: str, *texts: str, **more: Any) -> None:
    """Wait until exactly these memories and passages are found."""
    async for _ in polling():
        result = await agent("recall", query=query, **more)
        if tuple(one["text"] for one in result["memories"] + result["files"]) == texts:
            return


async def notes(agent: Agent, query: str, note: str) -> Any:
    async for _ in polling():
        result = await agent("recall", query=query)
        if note in result.get("note", ""):
            break
    return result


async def test_words_and_vectors_are_combined(own: str, service: Service) -> None:
    async with over_stdio(own, *service.options()) as agent:
        # The model ignores digits, so only words tell the tickets apart.
        tickets = [f"ticket {number}" for number in range(100, 170)]
        for text in [DOG, CELLO, *tickets]:
            await agent("remember", text=text)
        result = await agent("recall", query="dog")
        assert (result["by"], result["memories"][0]["similarity"]) == ("both", 0.5)
        assert await agent.recall("dog") == await agent.recall("dog " * 2000) == [DOG]
        assert (
            await agent.recall("dog", by="words") == await agent.recall("169", by="meaning") == []
        )
        for ticket in tickets[::23]:
            assert await agent.recall(ticket, limit=1) == [ticket]
            assert await agent.recall(f"Who closed {ticket} last night?", limit=1) == [ticket]
        pages = [await agent.recall("ticket", offset=at) for at in range(0, 80, 10)]
        assert sorted(text for page in pages for text in page) == tickets


async def test_all_tools_work_with_vectors(own: str, service: Service) -> None:
    async with over_stdio(own, *service.options()) as one:
        await use_all_tools(one)
        async with over_stdio(own, *service.options("two")) as other:
            await work_at_once([one, other], 8)


async def test_spellings_and_stop_words(own: str, db: Client) -> None:
    spellings = {
        "Zürich": ["Zurich", "ZUERICH", "Zu\u0308rich"],
        "Malmo": ["Malmö"],
        "Straße": ["STRASSE"],
        "Łódź": ["lodz"],
        "İzmir": ["izmir"],
        "\ufb01nal \uff21\uff22": ["final", "ab"],
        "Wi-Fi": ["wifi"],
        "OBrien": ["O'Brien"],
        "Will did what he could": ["Where is Will?", "will"],
    }
    store_as_released(db, "Genève")
    async with over_stdio(own) as agent:
        for text, queries in spellings.items():
            await agent("remember", text=text)
            for query in [text, *queries]:
                assert await agent.recall(query) == [text]
        await finds(agent, "geneve", "Genève")
        assert (await agent("recall", query="Genève"))["total"] == 1
        assert await agent.recall("What will he do in Zurich?") == ["Zürich"]
        assert "--embeddings" in (await agent("recall", query="Zurich", by="meaning"))["note"]
    assert db.ft("mcp:memories").search("Zürich").total == 1


async def test_files_are_searched(own: str, db: Client, service: Service) -> None:
    filler = "".join(f"{'é ' * 60}{number}\n\n" for number in range(20))
    db.mset({"mcp:file:old": OSLO, "mcp:file:binary": b"\xff", "mcp:memory:string": "x"})
    async with over_stdio(own, *service.options()) as agent:
        await agent("write_file", path="/pets/a:b", text=filler + DOG)
        (found,) = (await agent("recall", query="beagle"))["files"]
        assert await agent.read(found["path"], offset=found["offset"]) == DOG
        assert (await agent("recall", query="pets"))["files"]
        await finds(agent, "city", OSLO)
        until(lambda: entries(db) == 2 * 22)
        await finds(agent, "dog", DOG)
        service.embedded.clear()
        await agent("edit_file", path="pets/a:b", old_text=DOG, new_text=CELLO)
        assert set(service.embedded) == {CELLO}
        assert (await agent("recall", query="beagle"))["files"] == []
        await finds(agent, "instrument", CELLO)
        await agent("delete", kind="file", name="pets/a:b")
        until(lambda: entries(db) == 2)


async def test_a_long_memory_is_found_by_its_end(own: str, service: Service) -> None:
    async with over_stdio(own, *service.options()) as agent:
        text = "filler " * 1000 + "\n\n" + DOG
        await agent("remember", text=text)
        await finds(agent, "dog", text)


async def test_near_duplicates_are_pointed_out(own: str, service: Service) -> None:
    async with over_stdio(own, *service.options()) as agent, over_stdio(own) as plain:
        dog, cello = [await agent("remember", text=text) for text in (DOG, CELLO)]
        assert list(dog) == list(cello) == list(await agent("remember", text="Bob sings")) == ["id"]
        again = await agent("remember", text="Ada owns a dog")
        assert again["near_duplicate"]["id"] == dog["id"]
        again = await plain("remember", text="bob plays the cello.")
        assert again["near_duplicate"]["text"] == CELLO
        assert len(await agent.recall()) == 5


async def test_each_model_embeds_old_memories_once(own: str, db: Client, service: Service) -> None:
    store_as_released(db, DOG, "forbidden", *(f"fact {number}" for number in range(299)))
    for model, models in ("one", 1), ("two", 2), ("one", 2):
        async with over_stdio(own, *service.options(model)) as agent:
            until(lambda models=models: entries(db) == 300 * models)
            assert await agent.recall("dog") == [DOG]
            assert (await notes(agent, "dog", "rejected input"))["note"].startswith("1 ")
        assert (DOG in service.embedded) == ((model, models) != ("one", 2))
        service.embedded.clear()
    async with over_stdio(own) as agent:
        await agent("delete", kind="memory", name=DOG)
        until(lambda: entries(db) == 598)


async def test_an_outage_loses_nothing(own: str, db: Client, service: Service) -> None:
    service.failure = 503, "starting"
    async with over_stdio(own, *service.options()) as agent:
        for count, text in enumerate([DOG, CELLO], 1):
            service.failure = 503, "starting"
            await agent("remember", text=text)
            result = await notes(agent, text, "503")
            assert (result["by"], result["memories"][0]["text"]) == ("words", text)
            service.failure = None
            until(lambda count=count: entries(db) == count)
        for rows in [], [{"embedding": [0] * 512}], [{"embedding": [1]}], [{"embedding": "x"}]:
            service.failure = 200, {"data": rows}
            assert "words only" in (await agent("recall", query="dog"))["note"]
        service.failure = None
        service.responsive.clear()
        await agent("remember", text=OSLO)
        assert (await notes(agent, "Oslo", "in time"))["total"] == 1
        service.responsive.set()
        await finds(agent, "city", OSLO)


@pytest.mark.parametrize("merger", ["tool", "server"])
async def test_vectors_are_not_changes(own: str, db: Client, service: Service, merger: str) -> None:
    store_as_released(db, DOG, CELLO, OSLO)
    db.execute_command("CAIRN.DB", "SNAPSHOT", "old")
    db.execute_command("CAIRN.DB", "BRANCH", "NAME", "b")
    async with over_stdio(own, *service.options()) as agent:
        for branch in None, "b":
            await finds(agent, "dog", DOG, branch=branch)
            assert (await agent("compare", branch=branch))["changes"] == []
        await agent("delete", kind="memory", name=DOG, branch="b")
        await agent("delete", kind="memory", name=CELLO)
        assert await agent.recall("dog", branch="b") == []
        if merger == "tool":
            counts = await agent("merge", name="b")
            assert counts == {"added": 0, "changed": 0, "removed": 1, "conflicts": 0}
        else:
            db.execute_command("CAIRN.DB", "MERGE", "/b")
        assert await agent.recall("dog instrument city") == await agent.recall() == [OSLO]
        until(lambda: entries(db) == 1)
        await agent("rollback", snapshot="old")
        await finds(agent, "dog", DOG)


async def test_a_read_only_user(
    near_url: str, own: str, db: Client, prefix: str, service: Service
) -> None:
    store_as_released(db, DOG)
    db.set("mcp:file:f", CELLO)
    db.execute_command(*f"ACL SETUSER {prefix} on >pw ~* +@all -@write home={prefix}".split())
    url = near_url.replace("//", f"//{prefix}:pw@")
    async with over_stdio(url, "--db", "0", *service.options()) as reader:
        assert (await notes(reader, "beagle", "NOPERM"))["total"] == 1
        async with over_stdio(own, *service.options()):
            until(lambda: entries(db) == 3)
        await finds(reader, "dog", DOG)
        await finds(reader, "instrument", CELLO)
        # The reader cannot remove the entries that this leaves behind.
        db.delete(f"mcp:memory:{DOG}")
        db.set("mcp:file:f", OSLO)
        result = await reader("recall", query="dog cello")
        assert (result["memories"], result["files"], result["total"]) == ([], [], 0)


@pytest.mark.parametrize("policy", ["noeviction", "allkeys-lru"])
async def test_backfill_leaves_free_space(
    own: str, db: Client, service: Service, policy: str
) -> None:
    store_as_released(db, *(f"fact {number}" for number in range(100)))
    db.set("other", "x" * 1_000_000)
    used = Tool("db", "--url", own)("info", own.rpartition("/")[2])["family_bytes"]
    db.execute_command("CAIRN.DB", "SET", "MAXMEMORY", used + 150_000, "POLICY", policy)
    async with over_stdio(own, *service.options()) as agent:
        assert (await notes(agent, "fact", "nearly full"))["total"] == 100
        await agent("remember", text=DOG)
        assert db.delete("other")
        await finds(agent, "dog", DOG)
        until(lambda: entries(db) == 101)


async def test_the_key_is_sent_but_not_shown(own: str, service: Service) -> None:
    service.key = "right-secret"
    for key, by in ("right-secret", "both"), ("wrong-secret", "words"):
        async with over_stdio(own, *service.options(), CAIRN_EMBEDDINGS_KEY=key) as agent:
            result = await agent("recall", query="dog")
            assert result["by"] == by
            assert key not in str(result)


async def test_unusable_models_are_explained(own: str, service: Service, tmp_path: Path) -> None:
    tool = Tool("mcp", "--url", own)
    assert "neither a folder" in tool.refusal("--embeddings", "../missing")
    assert "--embeddings MODEL" in tool.refusal("--embeddings-url", service.url)
    assert "give a URL" in tool.refusal("--embeddings", "m", "--embeddings-url", "127.0.0.1")
    vocabulary = {"vocab": [[piece, 0] for piece in ("<s>", "</s>", "<unk>")]}
    corrupt = {"config.json": {}, "tokenizer.json": {"model": vocabulary}, "model.safetensors": 1}
    hub = {"HF_ENDPOINT": service.url, "XDG_CACHE_HOME": str(tmp_path)}
    for files, why in [
        ({}, "404"),
        ({"config.json": {"model_type": "t5"}}, "through an endpoint"),
        (corrupt, "model: model.safetensors"),
        # The download is cached by now.
        ({}, "model: model.safetensors"),
    ]:
        service.files = {name: json.dumps(content).encode() for name, content in files.items()}
        async with over_stdio(own, "--embeddings", "owner/model", **hub) as agent:
            await notes(agent, "dog", why)


async def test_a_text_beyond_the_limit_is_embedded_whole(own: str, service: Service) -> None:
    async with over_stdio(own, *service.options()) as agent:
        service.text_bytes_max = 300
        await agent("remember", text=(text := "and " * 70 + f"{CELLO} " * 15))
        assert await agent.recall("instrument", by="meaning") == [text]


async def test_a_passing_error_is_not_taken_for_a_limit(own: str, service: Service) -> None:
    async with over_stdio(own, *service.options()) as agent:
        await finds(agent, "dog")
        embed, failures = service.embed, [(500, "try later")]
        service.embed = lambda *request: failures.pop() if failures else embed(*request)
        await agent("remember", text=(text := "filler " * 70 + DOG))
        until(lambda: any("filler" in one for one in service.embedded))
        assert {one for one in service.embedded if "filler" in one} == {text}


async def test_vectors_that_may_be_cut_are_replaced(own: str, db: Client, service: Service) -> None:
    store_as_released(db, DOG, long := "filler " * 70)
    async with over_stdio(own, *service.options()):
        until(lambda: entries(db) == 2)
    for key in db.keys("mcp:search:*"):
        db.rename(key, key.replace(b":memory:w", b":memory:"))
    service.embedded.clear()
    async with over_stdio(own, *service.options()):
        until(lambda: len(db.keys("mcp:search:*:memory:w*")) == 1 and entries(db) == 2)
    assert (long.strip() in service.embedded, DOG in service.embedded) == (True, False)


@pytest.mark.parametrize(("status", "form"), [(429, "seconds"), (503, "date"), (429, None)])
async def test_a_rate_limit_is_respected(
    own: str, db: Client, service: Service, status: int, form: str | None
) -> None:
    async with over_stdio(own, *service.options()) as agent:
        await finds(agent, "dog")
        service.retry_after = form and (
            "2" if form == "seconds" else formatdate(time.time() + 4, usegmt=True)
        )
        service.failure = status, "slow down"
        service.requests.clear()
        for number in range(20):
            await agent("remember", text=f"fact {number}")
        assert str(status) in (await agent("recall", query="fact"))["note"]
        service.failure = None
        until(lambda: entries(db) == 20)
    assert service.requests[1][0] - service.requests[0][0] >= (2 if form else 1)


async def test_the_hub_is_left_alone_when_it_asks(
    own: str, service: Service, tmp_path: Path
) -> None:
    service.failure, service.retry_after = (429, ""), "2"
    hub = {"HF_ENDPOINT": service.url, "XDG_CACHE_HOME": str(tmp_path)}
    async with over_stdio(own, "--embeddings", "owner/model", **hub):
        until(lambda: len(service.requests) > 1)
    assert service.requests[1][0] - service.requests[0][0] >= 2


async def test_a_local_endpoint_gets_no_proxy(own: str, service: Service) -> None:
    with serving() as proxy:
        variables = dict.fromkeys(["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY"], proxy.url)
        async with over_stdio(own, *service.options(), **variables) as agent:
            assert (await agent("recall", query="dog"))["by"] == "both"


@pytest.mark.parametrize("is_elsewhere", [False, True])
async def test_the_token_goes_only_to_the_hub(
    own: str, service: Service, tmp_path: Path, is_elsewhere: bool
) -> None:
    hub = {"HF_ENDPOINT": service.url, "XDG_CACHE_HOME": str(tmp_path), "HF_TOKEN": "secret"}
    with serving() as storage:
        service.files = storage.files = {"config.json": b'{"model_type": "t5"}'}
        service.storage_url = storage.url if is_elsewhere else ""
        async with over_stdio(own, "--embeddings", "owner/model", **hub) as agent:
            await notes(agent, "dog", "through an endpoint")
    assert {header for _, header in service.requests} == {"Bearer secret"}
    assert {header for _, header in storage.requests} == ({None} if is_elsewhere else set())
