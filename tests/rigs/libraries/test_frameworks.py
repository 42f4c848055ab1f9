"""Frameworks that have a backend for Redis. Each writes, and reads again after a crash."""

from __future__ import annotations

from decimal import Decimal

import redis.asyncio
from agent_framework import Message
from agent_framework_redis import RedisHistoryProvider
from agents.extensions.memory import RedisSession
from agno.db.base import SessionType
from agno.db.redis import RedisDb
from agno.db.schemas.memory import UserMemory
from agno.session import AgentSession
from google.adk.events import Event, EventActions
from google.adk.integrations.redis import RedisSessionService, RedisSessionServiceConfig
from pydantic_ai_harness.planning import PlanItem, RedisPlanStore
from pydantic_ai_harness.spend_limits import RedisSpendStore, SpendEntry

from conftest import Nodes


async def test_openai_agents(nodes: Nodes) -> None:
    items = [{"role": "user", "content": "Tea?"}, {"role": "assistant", "content": "Green."}]
    await RedisSession.from_url("chat", url=nodes.url, ttl=3600).add_items(items)
    nodes.crash()
    session = RedisSession.from_url("chat", url=nodes.url)
    assert await session.get_items() == items
    assert await session.pop_item() == items[1]
    await session.clear_session()
    assert await session.get_items() == []


async def test_google_adk(nodes: Nodes) -> None:
    config, ada = RedisSessionServiceConfig(uri=nodes.url), {"app_name": "app", "user_id": "ada"}
    service, state = RedisSessionService(config), {"cups": 2, "user:tea": "green", "app:open": True}
    session = await service.create_session(**ada)
    await service.append_event(session, Event(author="a", actions=EventActions(state_delta=state)))
    nodes.crash()
    service = RedisSessionService(config)
    found = await service.get_session(**ada, session_id=session.id)
    assert (found.state, len(found.events)) == (state, 1)
    assert [one.id for one in (await service.list_sessions(**ada)).sessions] == [session.id]
    await service.delete_session(**ada, session_id=session.id)
    assert await service.get_session(**ada, session_id=session.id) is None


async def test_pydantic_ai(nodes: Nodes) -> None:
    cost = SpendEntry(key="ada", usd=Decimal("0.25"), tokens=10, requests=1)
    async with redis.asyncio.from_url(nodes.url) as client:
        item = await RedisPlanStore(client).add_item(PlanItem(content="Boil water"))
        await RedisSpendStore(client).add_many([cost])
    nodes.crash()
    async with redis.asyncio.from_url(nodes.url) as client:
        assert await RedisPlanStore(client).get_items() == [item]
        spent = (await RedisSpendStore(client).add_many([cost]))["ada"]
        assert (spent.usd, spent.tokens) == (Decimal("0.5"), 20)


async def test_agno(nodes: Nodes) -> None:
    db = RedisDb(db_url=nodes.url)
    db.upsert_session(AgentSession("chat", agent_id="a", user_id="ada", session_data={"cups": 2}))
    db.upsert_user_memory(UserMemory("Likes green tea", user_id="ada"))
    nodes.crash()
    db = RedisDb(db_url=nodes.url)
    assert db.get_session("chat", SessionType.AGENT).session_data == {"cups": 2}
    assert [one.memory for one in db.get_user_memories("ada")] == ["Likes green tea"]
    assert db.delete_session("chat")
    assert db.get_sessions(SessionType.AGENT) == []


async def test_microsoft_agent_framework(nodes: Nodes) -> None:
    def history() -> RedisHistoryProvider:
        return RedisHistoryProvider(redis_url=nodes.url, application_id="app", max_messages=2)

    await history().save_messages("chat", [Message("user", [text]) for text in "abc"])
    nodes.crash()
    assert [one.text for one in await history().get_messages("chat")] == ["b", "c"]
    await history().clear("chat")
    assert await history().get_messages("chat") == []
