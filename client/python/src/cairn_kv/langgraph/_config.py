"""Database selection through a run's config."""

from __future__ import annotations

from typing import Self

from langchain_core.runnables import RunnableConfig

from .._database_names import NAMING, is_name
from .._within import Database

KEY = "cairn_database"


class ThreadId(str):
    """A thread ID that carries its database.

    LangGraph builds the config for a subgraph's state from only the parent's `thread_id`.
    """

    database: Database

    def __str__(self) -> Self:
        # LangGraph passes ids through `str`.
        return self


def named_by(config: RunnableConfig | None) -> Database | None:
    """The database of a config, if it has one."""
    if config is None:
        return None
    configurable, metadata = config.get("configurable") or {}, config.get("metadata") or {}
    if KEY in configurable:
        return checked(configurable[KEY])
    if isinstance(thread_id := configurable.get("thread_id"), ThreadId):
        return thread_id.database
    return checked(metadata[KEY]) if KEY in metadata else None


def naming(database: Database, config: RunnableConfig) -> RunnableConfig:
    """A copy of a config that names this database."""
    return {
        **config,
        "configurable": {**(config.get("configurable") or {}), KEY: database},
        # A graph that a node invokes with another `thread_id` inherits only the metadata.
        "metadata": {**(config.get("metadata") or {}), KEY: database},
    }


def address(thread_id: str, database: Database | None) -> dict[str, object]:
    """Return the `configurable` entries that identify a thread."""
    if database is None:
        return {"thread_id": thread_id}
    known = ThreadId(thread_id)
    known.database = database
    return {"thread_id": known, KEY: database}


def checked(database: object) -> Database:
    """Reject None, "" and "0": a missing or external ID must not select a shared database."""
    if type(database) is int and database >= 0:
        return database
    if isinstance(database, str) and is_name(database):
        return database
    raise ValueError(
        f'{database!r} names no database. Give an int, a name such as "user:42", or a branch such '
        f'as "user:42/run1". {NAMING}'
    )
