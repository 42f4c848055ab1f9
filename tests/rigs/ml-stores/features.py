"""Writes, looks up and deletes wide rows through Feast's Redis online store."""

from __future__ import annotations

import random
import re
import tempfile
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pandas as pd
from feast import Entity, FeatureStore, FeatureView, Field, FileSource, ValueType
from feast.types import Bytes, Int64
from kit import HOST, Node, check, percentile

from nodes import MIB, Settings, cluster, measured, routes

_GUIDE = Path(__file__).parents[3] / "docs/guides/ml-stores.md"
_EMBEDDINGS = [f"embedding_{at}" for at in range(4)]
_FEATURES = [f"users:{name}" for name in ("visits", *_EMBEDDINGS)]
_MATERIALIZED_ROWS = 200
_WRITE_BATCH_BYTES = 16 * MIB
_LOOKUP_ROWS = 20
_RANDOM_BYTES = 16 * MIB
_OFFSET_STEP_BYTES = 4099
_EVENT_TIME = datetime.now(UTC) - timedelta(hours=1)


class Table:
    """Rows that are computed from their IDs, so that every lookup can be verified."""

    def __init__(self, settings: Settings) -> None:
        self.row_bytes = settings.row_kib * 1024
        self.row_count = settings.data_mib * MIB // self.row_bytes
        self._value_bytes = self.row_bytes // len(_EMBEDDINGS)
        self._random = random.Random(0).randbytes(_RANDOM_BYTES + self._value_bytes)

    def columns(self, ids: list[int]) -> dict[str, list[object]]:
        found = {"user_id": ids, "visits": [id * 7 for id in ids]}
        for at, name in enumerate(_EMBEDDINGS):
            found[name] = [self._value(id * len(_EMBEDDINGS) + at) for id in ids]
        return found

    def frame(self, ids: range) -> pd.DataFrame:
        return pd.DataFrame({**self.columns([*ids]), "event_timestamp": _EVENT_TIME})

    def _value(self, number: int) -> bytes:
        offset = number * _OFFSET_STEP_BYTES % _RANDOM_BYTES
        return self._random[offset : offset + self._value_bytes]


def _open(repository: Path, node: Node) -> FeatureStore:
    """Open a store with the guide's configuration, changing only the address."""
    [config] = re.findall(r"^```yaml\n(.*?)^```$", _GUIDE.read_text(), re.MULTILINE | re.DOTALL)
    config, replaced = re.subn("localhost:6379", f"{HOST}:{node.port}", config)
    check(replaced == 1, "the guide's configuration has another address")
    (repository / "feature_store.yaml").write_text(config)
    return FeatureStore(repo_path=str(repository))


def _apply_and_materialize(store: FeatureStore, source: Path, rows: pd.DataFrame) -> None:
    rows.to_parquet(source)
    user = Entity(name="user", join_keys=["user_id"], value_type=ValueType.INT64)
    schema = [Field(name=name, dtype=Int64) for name in ("user_id", "visits")]
    schema += [Field(name=name, dtype=Bytes) for name in _EMBEDDINGS]
    file = FileSource(path=str(source), timestamp_field="event_timestamp")
    store.apply([user, FeatureView(name="users", entities=[user], schema=schema, source=file)])
    store.materialize(_EVENT_TIME - timedelta(hours=1), datetime.now(UTC))


def _look_up(store: FeatureStore, ids: list[int]) -> dict[str, list[object]]:
    return store.get_online_features(_FEATURES, [{"user_id": id} for id in ids]).to_dict()


def _verify(store: FeatureStore, table: Table, ids: list[int]) -> float:
    """Look up and verify rows. Return the seconds that the lookup took."""
    start = time.monotonic()
    found = _look_up(store, ids)
    elapsed_s = time.monotonic() - start
    check(found == table.columns(ids), f"wrong features among the users {ids}")
    return elapsed_s


def _write(store: FeatureStore, table: Table, ids: range) -> str:
    batch_rows, start = max(1, _WRITE_BATCH_BYTES // table.row_bytes), time.monotonic()
    for at in range(0, len(ids), batch_rows):
        store.write_to_online_store("users", table.frame(ids[at : at + batch_rows]))
    rows_per_s = len(ids) / (time.monotonic() - start)
    return f"{rows_per_s:.0f} rows/s, {rows_per_s * table.row_bytes / 1e6:.0f} MB/s"


def _read(store: FeatureStore, table: Table, duration_s: float, seed: str) -> str:
    choice, durations_s = random.Random(seed), []
    deadline = time.monotonic() + duration_s
    while not durations_s or time.monotonic() < deadline:
        ids = choice.sample(range(table.row_count), _LOOKUP_ROWS)
        durations_s.append(_verify(store, table, ids))
    per_s, p99_ms = len(durations_s) / sum(durations_s), percentile(durations_s, 99) * 1000
    return f"{per_s:.0f} lookups/s of {_LOOKUP_ROWS} rows, p99 {p99_ms:.1f} ms"


def run(settings: Settings, node_count: int) -> None:
    table = Table(settings)
    check(table.row_count >= 2 * _MATERIALIZED_ROWS, "too few rows: raise --data-mib")
    with (
        cluster(settings, node_count, settings.data_mib * 3 // 2 + 16, "noeviction") as nodes,
        tempfile.TemporaryDirectory() as directory,
    ):
        repository, entries, first = Path(directory), routes(nodes), range(_MATERIALIZED_ROWS)
        other_keys = nodes[0].call("DBSIZE")
        store = _open(repository, nodes[0])
        _apply_and_materialize(store, repository / "users.parquet", table.frame(first))
        _verify(store, table, [*first])
        check(_look_up(store, [table.row_count])["visits"] == [None], "an unknown user has a row")
        stores = {route: _open(repository, node) for route, node in entries.items()}
        for at, (route, node) in enumerate(entries.items()):
            with measured(f"feast {route} write", node, nodes) as figures:
                share = range(len(first) + at, table.row_count, len(entries))
                figures.append(_write(stores[route], table, share))
        check(nodes[0].call("DBSIZE") == other_keys + table.row_count, "rows are missing")
        for route, node in entries.items():
            # The first lookup loads the registry.
            _verify(stores[route], table, [0])
            with measured(f"feast {route} lookup", node, nodes) as figures:
                figures.append(_read(stores[route], table, settings.lookup_s, seed=route))
        route, node = [*entries.items()][-1]
        with measured(f"feast {route} teardown", node, nodes) as figures:
            start = time.monotonic()
            stores[route].teardown()
            figures.append(f"{time.monotonic() - start:.1f} s for {table.row_count} rows")
        check(nodes[0].call("DBSIZE") == other_keys, "teardown left rows behind")
