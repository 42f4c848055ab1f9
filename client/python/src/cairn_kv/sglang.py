"""An SGLang HiCache backend that stores the KV cache in Cairn or a Redis-compatible server.

Each page is one string, so it is stored and evicted atomically. Data moves directly between the
socket and SGLang's memory.
"""

from __future__ import annotations

import ctypes
import itertools
import logging
from collections.abc import Callable, Sequence
from typing import Any

import redis
from sglang.srt.mem_cache.hicache_storage import HiCacheStorage

from ._connect import connect
from ._names import glob, quote
from ._wire import Wire, Wires, Word

__all__ = ["CairnStorage"]

_log = logging.getLogger(__name__)
_TIMEOUT_S = 30
# A page is one buffer or several, such as its keys and its values.
_Page = Sequence[memoryview]


class CairnStorage(HiCacheStorage):  # type: ignore[misc]
    """The backend class for `--hicache-storage-backend dynamic`.

    SGLang's extra config must set `url`, and may set `prefix` and `ttl_s`. Server errors are logged
    and treated as cache misses, so SGLang recomputes the pages.
    """

    def __init__(self, storage_config: Any, _options: Any = None) -> None:
        self._config, extra = storage_config, storage_config.extra_config or {}
        if "url" not in extra:
            raise ValueError(
                'The storage has no server. Add "url": "redis://host:6379" to '
                "--hicache-storage-backend-extra-config."
            )
        self._ttl_ms = None if extra.get("ttl_s") is None else round(float(extra["ttl_s"]) * 1000)
        if self._ttl_ms is not None and self._ttl_ms <= 0:
            raise ValueError('"ttl_s" must be above 0. Leave it out for pages that do not expire.')
        self._model = f"{extra.get('prefix', 'sglang')}:{_part(storage_config.model_name or '')}:"
        self._scope = self._model + _shard(storage_config)
        self._client = connect(extra["url"])
        self._client.ping()
        pool = self._client.connection_pool
        # Fail fast: a cache miss is better than waiting for retries.
        options = {"socket_timeout": _TIMEOUT_S, **pool.connection_kwargs, "retry": None}
        self._wires = Wires(pool.connection_class, options)

    def register_mem_pool_host(self, mem_pool_host: Any) -> None:
        """Register SGLang's host memory pool. Servers share pages only if their layouts match."""
        self.mem_pool_host = pool = mem_pool_host
        calls = "v1" if self._config.extra_config.get("interface_v1") else "flat"
        form = f"{pool.layout}-{pool.page_size}-{str(pool.dtype).removeprefix('torch.')}-{calls}:"
        self._scope = self._model + _shard(self._config) + form

    def register_mem_host_pool_v2(self, host_pool: Any, host_pool_name: str) -> None:
        """Reject non-KV pools at startup rather than on the first request."""
        if host_pool_name != "kv":
            raise NotImplementedError(
                f"This model has a pool '{host_pool_name}' beside its KV cache, and CairnStorage "
                "keeps only the KV cache. Choose another --hicache-storage-backend for it."
            )

    def exists(self, key: str) -> bool:
        """Whether a page is stored."""
        return self.batch_exists([key]) == 1

    def batch_exists(self, keys: list[str], extra_info: Any = None) -> int:
        """Return the number of stored pages before the first miss."""
        commands = [["EXISTS", self._scope + key] for key in keys]
        found = self._try(lambda wire: _ask(wire, commands), len(keys))
        return len(list(itertools.takewhile(bool, found)))

    def get(self, key: str, target_location: Any = None, target_sizes: Any = None) -> Any:
        """Fill a tensor with a page, and return it. None if the page is missing."""
        return self.batch_get([key], [target_location])[0]

    def batch_get(
        self, keys: list[str], target_locations: Any = None, target_sizes: Any = None
    ) -> list[Any]:
        """Like `get`, for several pages."""
        found = self._load(keys, _tensor_pages(target_locations))
        return [one if hit else None for one, hit in zip(target_locations, found, strict=True)]

    def set(
        self, key: str, value: Any = None, target_location: Any = None, target_sizes: Any = None
    ) -> bool:
        """Store a tensor as a page."""
        return self.batch_set([key], [value])

    def batch_set(
        self,
        keys: list[str],
        values: Any = None,
        target_locations: Any = None,
        target_sizes: Any = None,
    ) -> bool:
        """Like `set`, for several pages. Return True if all were stored."""
        # The list keeps the copies alive while their addresses are in use.
        tensors = [value.contiguous() for value in values]
        return all(self._store(keys, _tensor_pages(tensors)))

    def batch_get_v1(
        self, keys: list[str], host_indices: Any, extra_info: Any = None
    ) -> list[bool]:
        """Read pages directly into SGLang's memory pool. Return a hit flag per page."""
        return self._load(keys, self._pool_pages(len(keys), host_indices))

    def batch_set_v1(
        self, keys: list[str], host_indices: Any, extra_info: Any = None
    ) -> list[bool]:
        """Write pages directly from SGLang's memory pool. Return a success flag per page."""
        return self._store(keys, self._pool_pages(len(keys), host_indices))

    def clear(self) -> None:
        """Delete this model's pages, of all ranks."""
        keys = self._client.scan_iter(match=glob(self._model) + "*", count=1000)
        while some := list(itertools.islice(keys, 1000)):
            self._wires.run(lambda wire: _ask(wire, [["UNLINK", key] for key in some]))

    def close(self) -> None:
        """Close the connections."""
        self._wires.close()
        self._client.close()

    def _pool_pages(self, count: int, host_indices: Any) -> list[_Page]:
        if not count:
            return []
        addresses, sizes = self.mem_pool_host.get_page_buffer_meta(host_indices)
        if len(host_indices) != count * self.mem_pool_host.page_size or len(addresses) % count:
            raise ValueError(f"{len(host_indices)} indices are not the tokens of {count} pages.")
        buffers = [_memory(*place) for place in zip(addresses, sizes, strict=True)]
        each = len(buffers) // count
        return [buffers[first : first + each] for first in range(0, len(buffers), each)]

    def _load(self, keys: list[str], pages: list[_Page]) -> list[bool]:
        def talk(wire: Wire) -> list[bool]:
            wire.send(["GET", self._scope + key] for key in keys)
            return [wire.reply_into(page) for _, page in zip(keys, pages, strict=True)]

        return self._try(talk, len(keys))

    def _store(self, keys: list[str], pages: list[_Page]) -> list[bool]:
        names, ttl_ms = [self._scope + key for key in keys], self._ttl_ms
        expiry: list[Word] = ["PX", ttl_ms] if ttl_ms else []
        probe = "PEXPIRE" if ttl_ms else "EXISTS"

        def talk(wire: Wire) -> list[bool]:
            # A key is a hash of the tokens, so an existing page need not be resent.
            known = _ask(wire, [[probe, name, *expiry[1:]] for name in names])
            rows = zip(names, pages, known, strict=True)
            _ask(wire, [["SET", name, page, *expiry] for name, page, there in rows if not there])
            return [True] * len(keys)

        return self._try(talk, len(keys))

    def _try(self, talk: Callable[[Wire], list[bool]], count: int) -> list[bool]:
        try:
            return self._wires.run(talk)
        except redis.RedisError as error:
            _log.warning("%d pages of the KV cache count as not stored: %s", count, error)
            return [False] * count


def _ask(wire: Wire, commands: Sequence[Sequence[Word]]) -> list[bool]:
    wire.send(commands)
    return [bool(wire.reply()) for _ in commands]


def _part(text: str) -> str:
    return quote(text).replace(":", "%3A")


def _shard(config: Any) -> str:
    """Return the key component that identifies this rank's shard of a page."""
    # With MLA all tensor-parallel ranks hold the same bytes, and only one of them stores them.
    is_shared = getattr(config, "is_rank_replicated", config.is_mla_model)
    shares = [
        f"{kind}{getattr(config, f'{kind}_rank')}of{size}:"
        for kind in ("tp", "pp", "attn_cp")
        if (size := getattr(config, f"{kind}_size", 1)) > 1 and not (kind == "tp" and is_shared)
    ]
    return "".join(shares)


def _tensor_pages(tensors: Any) -> list[_Page]:
    if tensors is None or not all(
        t is not None and t.is_cpu and t.is_contiguous() for t in tensors
    ):
        raise ValueError("Each page needs a contiguous tensor in the CPU's memory.")
    return [[_memory(tensor.data_ptr(), tensor.nbytes)] for tensor in tensors]


def _memory(address: int, size: int) -> memoryview:
    return memoryview((ctypes.c_ubyte * size).from_address(address)).cast("B")
