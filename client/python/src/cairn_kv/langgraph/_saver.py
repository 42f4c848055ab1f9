"""LangGraph checkpointers for blocking and asyncio clients."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from secrets import token_urlsafe
from typing import Any

import redis
import redis.asyncio
from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    BaseCheckpointSaver,
    ChannelVersions,
    Checkpoint,
    CheckpointMetadata,
    CheckpointTuple,
    DeltaChannelHistory,
)
from langgraph.checkpoint.serde.base import SerializerProtocol
from langgraph.checkpoint.serde.encrypted import EncryptedSerializer
from langgraph.checkpoint.serde.types import _Transcript, _TranscriptRef
from langgraph.store.base import TTLConfig

from .._connect import aconnect, connect
from .._runners import AsyncRunner, BlockingRunner, Runner
from .._steps import Steps, ping
from . import _puts as puts
from . import _threads as threads
from . import _transcripts as transcripts
from ._checkpoints import Checkpoints
from ._deadlines import Deadlines
from ._history import delta_history
from ._records import steadily
from ._routed import Routed


class _Saver(Routed, BaseCheckpointSaver[str]):
    """The shared checkpointer implementation. `_runner` executes each operation's steps."""

    def __init__(
        self,
        runner: Runner,
        serde: SerializerProtocol | None,
        ttl: TTLConfig | None,
        prefix: str,
        require_database: bool,
        compress: bool,
    ) -> None:
        if compress and isinstance(serde, EncryptedSerializer):
            raise ValueError(
                "compress=True cannot be combined with an EncryptedSerializer: ciphertext does not "
                "compress, and compressing first would leak content through sizes."
            )
        BaseCheckpointSaver.__init__(self, serde=serde)
        Routed.__init__(self, runner, require_database)
        self._checkpoints = Checkpoints(prefix, Deadlines.of(ttl), compress=compress)

    def _serializer(self) -> SerializerProtocol:
        return self.serde

    def get_next_version(self, current: str | None, channel: None) -> str:
        """Return the version after `current`, unique across branches of a thread."""
        count = "0" if current is None else str(current).partition(".")[0]
        # Versions compare as strings, so preserve the width that another checkpointer used.
        return f"{int(count) + 1:0{max(10, len(count))}}.{token_urlsafe(6)}"

    def setup(self) -> None:
        """Check connectivity. No other setup is needed."""
        self._runner.run(ping())

    async def asetup(self) -> None:
        """Check connectivity. No other setup is needed."""
        await self._runner.arun(ping())

    def get_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        """Return the checkpoint that `config` names, or its thread's latest."""
        return self._run(self._get(config), config)

    async def aget_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        """Return the checkpoint that `config` names, or its thread's latest."""
        return await self._arun(self._get(config), config)

    def list(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> Iterator[CheckpointTuple]:
        """List a thread's checkpoints, newest first. Without `config`, cover all threads."""
        for page in self._pages(config, filter, before, limit):
            yield from self._run(page, config)

    async def alist(
        self,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[CheckpointTuple]:
        """List a thread's checkpoints, newest first. Without `config`, cover all threads."""
        for page in self._pages(config, filter, before, limit):
            for found in await self._arun(page, config):
                yield found

    def put(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        """Store a checkpoint atomically."""
        steps = puts.put(self._of(config), self.serde, config, checkpoint, metadata, new_versions)
        return self._run(steps, config)

    async def aput(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        """Store a checkpoint atomically."""
        steps = puts.put(self._of(config), self.serde, config, checkpoint, metadata, new_versions)
        return await self._arun(steps, config)

    def put_writes(
        self,
        config: RunnableConfig,
        writes: Sequence[tuple[str, Any]],
        task_id: str,
        task_path: str = "",
    ) -> None:
        """Store a task's pending writes."""
        steps = puts.put_writes(self._of(config), self.serde, config, writes, task_id, task_path)
        self._run(steps, config)

    async def aput_writes(
        self,
        config: RunnableConfig,
        writes: Sequence[tuple[str, Any]],
        task_id: str,
        task_path: str = "",
    ) -> None:
        """Store a task's pending writes."""
        steps = puts.put_writes(self._of(config), self.serde, config, writes, task_id, task_path)
        await self._arun(steps, config)

    def delete_thread(self, thread_id: str) -> None:
        """Delete a thread with all its checkpoints."""
        self._run(threads.delete(self._of(None), thread_id))

    async def adelete_thread(self, thread_id: str) -> None:
        """Delete a thread with all its checkpoints."""
        await self._arun(threads.delete(self._of(None), thread_id))

    def delete_for_runs(self, run_ids: Sequence[str]) -> None:
        """Delete the checkpoints of the given runs. Scans all threads."""
        self._run(threads.delete_for_runs(self._of(None), self.serde, run_ids))

    async def adelete_for_runs(self, run_ids: Sequence[str]) -> None:
        """Delete the checkpoints of the given runs. Scans all threads."""
        await self._arun(threads.delete_for_runs(self._of(None), self.serde, run_ids))

    def copy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        """Copy a thread to a new `thread_id`."""
        self._run(threads.copy(self._of(None), source_thread_id, target_thread_id))

    async def acopy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        """Copy a thread to a new `thread_id`."""
        await self._arun(threads.copy(self._of(None), source_thread_id, target_thread_id))

    def prune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        """Keep each namespace's latest checkpoint, or none with `strategy="delete"`."""
        self._run(threads.prune(self._of(None), self.serde, thread_ids, strategy))

    async def aprune(self, thread_ids: Sequence[str], *, strategy: str = "keep_latest") -> None:
        """Keep each namespace's latest checkpoint, or none with `strategy="delete"`."""
        await self._arun(threads.prune(self._of(None), self.serde, thread_ids, strategy))

    def get_transcript(self, *, config: RunnableConfig, ref: _TranscriptRef) -> _Transcript:
        """Return a transcript's entries up to `ref.head`."""
        return self._run(self._transcript(config, ref), config)

    async def aget_transcript(self, *, config: RunnableConfig, ref: _TranscriptRef) -> _Transcript:
        """Return a transcript's entries up to `ref.head`."""
        return await self._arun(self._transcript(config, ref), config)

    def get_delta_channel_history(
        self, *, config: RunnableConfig, channels: Sequence[str]
    ) -> Mapping[str, DeltaChannelHistory]:
        """Return each channel's last stored value and the writes since."""
        return self._run(self._history(config, channels), config)

    async def aget_delta_channel_history(
        self, *, config: RunnableConfig, channels: Sequence[str]
    ) -> Mapping[str, DeltaChannelHistory]:
        """Return each channel's last stored value and the writes since."""
        return await self._arun(self._history(config, channels), config)

    def _of(self, config: RunnableConfig | None) -> Checkpoints:
        return self._checkpoints.of(self._database(config))

    def _get(self, config: RunnableConfig) -> Steps[CheckpointTuple | None]:
        checkpoints = self._of(config)
        return steadily(lambda: checkpoints.get(self.serde, config))

    def _pages(
        self,
        config: RunnableConfig | None,
        filter: dict[str, Any] | None,
        before: RunnableConfig | None,
        limit: int | None,
    ) -> Iterator[Steps[Sequence[CheckpointTuple]]]:
        listing = threads.Listing(self._of(config), self.serde, config, filter, before, limit)
        return listing.pages()

    def _transcript(self, config: RunnableConfig, ref: _TranscriptRef) -> Steps[_Transcript]:
        thread, namespace, _ = self._of(config).place(config)
        serde = self._checkpoints.serde_of(self.serde, thread)
        return steadily(lambda: transcripts.read(thread, serde, namespace, ref))

    def _history(
        self, config: RunnableConfig, channels: Sequence[str]
    ) -> Steps[Mapping[str, DeltaChannelHistory]]:
        place = self._of(config).place(config)
        serde = self._checkpoints.serde_of(self.serde, place.thread)
        return steadily(lambda: delta_history(serde, place, channels))


class CairnSaver(_Saver):
    """A LangGraph checkpointer backed by Cairn or another Redis-compatible server.

    ```python
    with CairnSaver.from_conn_string("redis://localhost:6379") as checkpointer:
        graph = builder.compile(checkpointer=checkpointer)
    ```

    Async calls such as `ainvoke` also work, by running the blocking client in worker threads. Fully
    asynchronous programs should use `AsyncCairnSaver`.

    Args:
        client: A `redis.Redis` or `redis.RedisCluster`.
        serde: The serializer. Defaults to LangGraph's.
        ttl: Thread expiry, as `{"default_ttl": minutes, "refresh_on_read": True}`. One TTL covers
            the whole thread, and each write refreshes it.
        prefix: The prefix of all keys.
        require_database: Reject a call whose config has no `cairn_database`, instead of using the
            client's database.
        compress: Compress values of 512 bytes or more with Zstandard. Reading them needs no option,
            but package versions that lack this option cannot read them.
    """

    def __init__(
        self,
        client: redis.Redis | redis.RedisCluster,
        *,
        serde: SerializerProtocol | None = None,
        ttl: TTLConfig | None = None,
        prefix: str = "cairn",
        require_database: bool = False,
        compress: bool = False,
    ) -> None:
        super().__init__(BlockingRunner(client), serde, ttl, prefix, require_database, compress)

    @classmethod
    @contextmanager
    def from_conn_string(
        cls,
        conn_string: str,
        *,
        serde: SerializerProtocol | None = None,
        ttl: TTLConfig | None = None,
        prefix: str = "cairn",
        require_database: bool = False,
        compress: bool = False,
    ) -> Iterator[CairnSaver]:
        """Yield a checkpointer with its own client, which is closed on exit."""
        with connect(conn_string) as client:
            yield cls(
                client,
                serde=serde,
                ttl=ttl,
                prefix=prefix,
                require_database=require_database,
                compress=compress,
            )


class AsyncCairnSaver(_Saver):
    """`CairnSaver` for an asyncio client.

    ```python
    async with AsyncCairnSaver.from_conn_string("redis://localhost:6379") as checkpointer:
        graph = builder.compile(checkpointer=checkpointer)
    ```

    It can be created before its event loop starts. Other threads may call its blocking methods.

    Args:
        client: A `redis.asyncio.Redis` or `redis.asyncio.RedisCluster`.
        serde, ttl, prefix, require_database, compress: As for `CairnSaver`.
    """

    def __init__(
        self,
        client: redis.asyncio.Redis | redis.asyncio.RedisCluster,
        *,
        serde: SerializerProtocol | None = None,
        ttl: TTLConfig | None = None,
        prefix: str = "cairn",
        require_database: bool = False,
        compress: bool = False,
    ) -> None:
        super().__init__(AsyncRunner(client), serde, ttl, prefix, require_database, compress)

    @classmethod
    @asynccontextmanager
    async def from_conn_string(
        cls,
        conn_string: str,
        *,
        serde: SerializerProtocol | None = None,
        ttl: TTLConfig | None = None,
        prefix: str = "cairn",
        require_database: bool = False,
        compress: bool = False,
    ) -> AsyncIterator[AsyncCairnSaver]:
        """Yield a checkpointer with its own client, which is closed on exit."""
        async with aconnect(conn_string) as client:
            yield cls(
                client,
                serde=serde,
                ttl=ttl,
                prefix=prefix,
                require_database=require_database,
                compress=compress,
            )
