"""Threads with a torn write from version 0.1.0, interrupted at each possible command."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest
import redis

from cairn_kv.langgraph import CairnSaver

from .test_full import THREAD, said, say
from .test_graphs import CHANNELS, graph_with


def old_commands(data: str, index: str, words: list[Any]) -> list[tuple[Any, ...]]:
    """Return the commands that version 0.1.0 of `write.lua` ran for these arguments, in order."""
    rest: Iterator[Any] = iter(words[3:])

    def take(width: int) -> list[list[Any]]:
        return [[next(rest) for _ in range(width)] for _ in range(next(rest))]

    take(1), take(2)
    member = ("ZADD", index, 0, next(rest))
    return [member, *(("HSET", data, *pair) for pair in take(2) + take(2))]


class Tearing(redis.Redis):
    """A client that simulates permanent OOM after `commands_left` write commands."""

    commands_left = 0

    def execute_command(self, *args: Any, **options: Any) -> Any:
        if args[0] != "EVALSHA" or args[2] != 3:
            return super().execute_command(*args, **options)
        commands = old_commands(args[3], args[4], list(args[6:]))
        left, self.commands_left = self.commands_left, max(0, self.commands_left - len(commands))
        if left >= len(commands):
            return super().execute_command(*args, **options)
        for command in commands[:left]:
            super().execute_command(*command)
        raise redis.exceptions.OutOfMemoryError("torn")


@pytest.mark.parametrize("channel", CHANNELS)
def test_a_torn_thread_reads_is_pruned_and_goes_on(url: str, prefix: str, channel: str) -> None:
    client, tearing = redis.Redis.from_url(url), Tearing.from_url(url)
    first = CairnSaver(client, prefix=prefix)
    say(graph_with(channel, first), 0)
    keys = [f"{prefix}:thread:{{t}}", f"{prefix}:thread:{{t}}:index"]
    dumps = [client.dump(key) for key in keys]
    for commands in range(1, 100):
        for key, dump in zip(keys, dumps, strict=True):
            client.restore(key, 0, dump, replace=True)
        tearing.commands_left = commands
        with suppress(redis.exceptions.OutOfMemoryError):
            say(graph_with(channel, CairnSaver(tearing, prefix=prefix)), 1)
            break
        saver = CairnSaver(client, prefix=prefix)
        graph = graph_with(channel, saver)
        before = said(graph)
        assert before in (["human-0"], ["human-0", "human-1"]), commands
        assert next(saver.list(THREAD)).config == saver.get_tuple(THREAD).config, commands
        if commands % 2:
            saver.prune(["t"])
            assert said(graph) == before, commands
        # Resuming the failed run stores each message exactly once.
        state = graph.invoke(None, THREAD)
        assert [message.type for message in state["messages"]] == ["human", "ai"] * (
            len(state["messages"]) // 2
        ), commands
        assert graph.get_state(THREAD).values == state, commands
    else:
        pytest.fail("the turn never ended")
    assert commands > 10


def test_a_torn_result_gives_way_to_the_next_one(url: str, prefix: str) -> None:
    saver = CairnSaver(client := redis.Redis.from_url(url), prefix=prefix)
    say(graph_with("add_messages", saver), 0)
    config = saver.get_tuple(THREAD).config
    saver.put_writes(config, [("small", 1), ("large", "first " * 100)], "task")
    data = f"{prefix}:thread:{{t}}"
    client.hdel(data, *(name for name, blob in client.hgetall(data).items() if b"first " in blob))
    assert saver.get_tuple(THREAD).pending_writes == []
    saver.put_writes(config, [("small", 2), ("large", "second " * 100)], "task")
    saver.prune(["t"])
    assert [write[2] for write in saver.get_tuple(THREAD).pending_writes] == [2, "second " * 100]


def test_a_checkpoint_that_lost_a_value_is_an_error(url: str, prefix: str) -> None:
    saver = CairnSaver(client := redis.Redis.from_url(url), prefix=prefix)
    say(graph_with("add_messages", saver), 0)
    data = f"{prefix}:thread:{{t}}"
    client.hdel(data, *(name for name in client.hkeys(data) if name.startswith(b"b")))
    with pytest.raises(RuntimeError, match="damaged"):
        saver.get_tuple(THREAD)


def test_a_torn_copy_is_made_again(url: str, prefix: str) -> None:
    saver = CairnSaver(client := redis.Redis.from_url(url), prefix=prefix)
    say(graph := graph_with("add_messages", saver), 0)
    saver.copy_thread("t", "copy")
    client.delete(f"{prefix}:thread:{{t}}:index")
    saver.copy_thread("copy", "t")
    assert said(graph) == ["human-0"]
