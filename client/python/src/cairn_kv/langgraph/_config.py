"""Database selection through a run's config."""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any, NamedTuple, Self

from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import var_child_runnable_config
from langchain_core.tracers.context import register_configure_hook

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


class _Caller(NamedTuple):
    """The nearest enclosing run that has a database."""

    database: Database
    # What its metadata names, which the graphs that it invokes inherit.
    in_metadata: object


_caller: ContextVar[_Caller | None] = ContextVar("cairn_caller", default=None)


class _CallerRecorder(BaseCallbackHandler):
    """Passes a run's database to the graphs that its nodes invoke.

    LangGraph drops all of `configurable` for a graph that gets its own `thread_id`. But that graph
    starts in the context of the invoking node, and its nodes run in copies of that context.
    """

    run_inline = raise_error = True
    ignore_llm = ignore_chat_model = ignore_retriever = ignore_agent = True
    ignore_retry = ignore_custom_event = True

    def on_chain_start(self, *_: Any, **__: Any) -> None:
        run, database = var_child_runnable_config.get() or {}, database_of(None)
        in_metadata = (run.get("metadata") or {}).get(KEY)
        _caller.set(None if database is None else _Caller(database, in_metadata))


_RECORDER = _CallerRecorder()
register_configure_hook(ContextVar("cairn_recorder", default=_RECORDER), inheritable=True)


def database_of(config: RunnableConfig | None) -> Database | None:
    """Return the database that a config names, or else the current run or one that encloses it."""
    run = var_child_runnable_config.get()
    caller = None if run is None else _caller.get()
    for one in filter(None, (config, run)):
        configurable, metadata = one.get("configurable") or {}, one.get("metadata") or {}
        if KEY in configurable:
            return checked(configurable[KEY])
        if isinstance(thread_id := configurable.get("thread_id"), ThreadId):
            return thread_id.database
        if KEY in metadata and (caller is None or metadata[KEY] != caller.in_metadata):
            return checked(metadata[KEY])
    return None if caller is None else caller.database


def naming(database: Database, config: RunnableConfig) -> RunnableConfig:
    """A copy of a config that names this database."""
    return {
        **config,
        "configurable": {**(config.get("configurable") or {}), KEY: database},
        # This also reaches a graph that a node invokes in a thread without its context.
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
