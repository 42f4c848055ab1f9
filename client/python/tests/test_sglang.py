"""The SGLang HiCache backend. SGLang is too large to install here, so it is stubbed."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import redis

import cairn_kv

from .conftest import free_port

PAGE = 4
Make = Callable[..., Any]


class Pool:
    """Host memory in which a page has two non-contiguous parts per layer."""

    page_size, dtype = PAGE, "torch.uint8"

    def __init__(self, token_bytes: int, seed: int | None, layout: str) -> None:
        shape, self.layout = (6, 8 * PAGE, token_bytes), layout
        self.bytes = np.zeros(shape, np.uint8)
        if seed is not None:
            self.bytes[:] = np.random.default_rng(seed).integers(1, 256, shape, np.uint8)

    def get_page_buffer_meta(self, indices: Any) -> tuple[list[int], list[int]]:
        parts = [part[first : first + PAGE] for first in indices[::PAGE] for part in self.bytes]
        return [part.ctypes.data for part in parts], [part.nbytes for part in parts]


class Tensor:
    is_cpu = True

    def __init__(self, array: Any) -> None:
        self.array, self.nbytes = array, array.nbytes

    def data_ptr(self) -> int:
        return int(self.array.ctypes.data)

    def is_contiguous(self) -> bool:
        return bool(self.array.flags.c_contiguous)

    def contiguous(self) -> Tensor:
        return Tensor(np.ascontiguousarray(self.array))


def tokens(*pages: int) -> list[int]:
    return [page * PAGE + token for page in pages for token in range(PAGE)]


@pytest.fixture
def make(monkeypatch: pytest.MonkeyPatch, prefix: str) -> Iterator[Make]:
    """Makes a backend as SGLang does."""
    base = SimpleNamespace(HiCacheStorage=type("HiCacheStorage", (), {}))
    monkeypatch.setitem(sys.modules, "sglang.srt.mem_cache.hicache_storage", base)
    kind, made = importlib.import_module("cairn_kv.sglang").CairnStorage, []

    def make(
        url: str,
        token_bytes: int = 16,
        seed: int | None = None,
        layout: str = "layer_first",
        extra: dict[str, Any] | None = None,
        **config: Any,
    ) -> Any:
        given = {"url": url, "prefix": prefix, "interface_v1": 1, **(extra or {})}
        config = {"model_name": "org/model", "is_mla_model": False, **config}
        made.append(kind(SimpleNamespace(extra_config=given, **config), {}))
        made[-1].register_mem_pool_host(Pool(token_bytes, seed, layout))
        return made[-1]

    yield make
    for storage in made:
        storage.close()


@pytest.mark.parametrize(("token_bytes", "protocol"), [(16, 2), (5_000, 3), (100_000, 3)])
def test_pages_arrive_in_their_places(
    make: Make, url: str, token_bytes: int, protocol: int
) -> None:
    url += f"?protocol={protocol}"
    writer, reader = make(url, token_bytes, seed=1), make(url, token_bytes)
    assert writer.batch_set_v1(["a", "b", "d"], tokens(5, 0, 2)) == [True] * 3
    assert reader.batch_exists(["a", "b", "c", "d"]) == 2
    assert reader.batch_get_v1(list("abcd"), tokens(1, 7, 3, 4)) == [True, True, False, True]
    wanted = np.zeros_like(reader.mem_pool_host.bytes)
    wanted[:, tokens(1, 7, 4)] = writer.mem_pool_host.bytes[:, tokens(5, 0, 2)]
    assert np.array_equal(reader.mem_pool_host.bytes, wanted)
    with pytest.raises(ValueError, match="not the tokens of 1 pages"):
        reader.batch_get_v1(["a"], tokens(0, 1))


def test_tensors_are_filled_unless_their_size_differs(make: Make, url: str) -> None:
    storage, page = make(url), np.arange(6, dtype=np.float16).reshape(2, 3).T
    assert storage.set("a", Tensor(page))
    assert storage.batch_set(["b", "c"], [Tensor(page + 1), Tensor(page + 2)])
    short, b, c = (Tensor(np.zeros(size, np.float16)) for size in (5, 6, 6))
    assert storage.batch_get(["a", "b", "x"], [short, b, c]) == [None, b, None]
    assert not short.array.any()
    assert storage.get("c", c) is c
    assert (b.array.tolist(), c.array.tolist()) == ([1, 4, 2, 5, 3, 6], [2, 5, 3, 6, 4, 7])
    with pytest.raises(ValueError, match="contiguous"):
        storage.get("a", Tensor(page))


@pytest.mark.parametrize(
    ("mla", "other", "is_shared"),
    [
        (False, {}, True),
        (False, {"tp_rank": 1}, False),
        (False, {"tp_size": 4}, False),
        (True, {"tp_rank": 1}, True),
        (True, {"tp_rank": 1, "is_rank_replicated": False}, False),
        (True, {"pp_rank": 1, "pp_size": 2}, False),
        (True, {"attn_cp_rank": 1, "attn_cp_size": 2}, False),
        (False, {"model_name": "org/other"}, False),
        (False, {"layout": "page_first"}, False),
        (False, {"extra": {"interface_v1": 0}}, False),
    ],
)
def test_only_ranks_with_the_same_bytes_share_a_page(
    make: Make, url: str, mla: bool, other: dict[str, Any], is_shared: bool
) -> None:
    first = {"tp_rank": 0, "tp_size": 2, "is_mla_model": mla}
    make(url, **first).batch_set_v1(["a"], tokens(0))
    assert make(url, **first | other).exists("a") == is_shared


def test_a_stored_page_only_gets_a_new_time_to_live(make: Make, url: str, prefix: str) -> None:
    client = redis.Redis.from_url(url)
    make(url, seed=1, extra={"ttl_s": 100}).batch_set_v1(["a"], tokens(0))
    [key] = client.keys(prefix + "*")
    before = client.get(key)
    assert 50 < client.ttl(key) <= 100
    assert make(url, seed=2, extra={"ttl_s": 1000}).batch_set_v1(["a"], tokens(0)) == [True]
    assert client.ttl(key) > 100
    assert client.get(key) == before


def test_clear_spares_other_models(make: Make, url: str) -> None:
    storages = [make(url, model_name=name) for name in ("m*", "m*:8b", "mistral")]
    for storage in storages:
        storage.batch_set_v1(["a"], tokens(0))
    storages[0].clear()
    assert [storage.exists("a") for storage in storages] == [False, True, True]


def test_threads_get_their_own_replies(make: Make, url: str) -> None:
    storage = make(url)

    def work(number: int) -> None:
        for turn in range(20):
            page, back = np.full(30_000, number * 20 + turn), Tensor(np.zeros(30_000, int))
            assert storage.set(f"{number}-{turn}", Tensor(page))
            assert np.array_equal(storage.get(f"{number}-{turn}", back).array, page)

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(work, range(3)))


def test_a_server_that_fails_costs_only_misses(
    make: Make, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    start = {"directory": tmp_path, "port": free_port(), "options": ["--memory", "64mb"]}
    with cairn_kv.server(**start) as url:
        storage = make(url, seed=1)
        assert storage.batch_set_v1(["a"], tokens(0)) == [True]
        assert not storage.set("large", Tensor(np.zeros(80 << 20, np.uint8)))
        assert "OOM" in caplog.text
        assert storage.exists("a")
    with cairn_kv.server(**start):
        assert storage.batch_get_v1(["a"], tokens(1)) == [True]
    assert storage.batch_get_v1(["a"], tokens(1)) == [False]
    assert storage.batch_exists(["a"]) == 0


def test_a_setup_that_cannot_work_is_refused_at_the_start(make: Make, url: str) -> None:
    storage = make(url)
    storage.register_mem_host_pool_v2(storage.mem_pool_host, "kv")
    with pytest.raises(NotImplementedError, match="mamba"):
        storage.register_mem_host_pool_v2(storage.mem_pool_host, "mamba")
    with pytest.raises(ValueError, match="above 0"):
        make(url, extra={"ttl_s": 0})
    with pytest.raises(ValueError, match='Add "url"'):
        type(storage)(SimpleNamespace(extra_config={}), {})
