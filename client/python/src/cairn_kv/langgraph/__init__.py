"""Memory for LangGraph's agents: checkpointers and stores."""

try:
    import langgraph.checkpoint.base  # noqa: F401
except ImportError as error:
    raise ImportError(
        "cairn_kv.langgraph needs LangGraph: pip install 'cairn-kv[langgraph]'"
    ) from error

from ._branch import Branch
from ._conflicts import MISSING, FieldConflict, MergeConflictError
from ._diffs import Diff, FileChange, ItemChange, ThreadChange
from ._messages import MessageChange
from ._provenance import ModelMismatchError
from ._saver import AsyncCairnSaver, CairnSaver
from ._store import AsyncCairnStore, CairnStore
from ._vectors import CairnIndexConfig

__all__ = [
    "MISSING",
    "AsyncCairnSaver",
    "AsyncCairnStore",
    "Branch",
    "CairnIndexConfig",
    "CairnSaver",
    "CairnStore",
    "Diff",
    "FieldConflict",
    "FileChange",
    "ItemChange",
    "MergeConflictError",
    "MessageChange",
    "ModelMismatchError",
    "ThreadChange",
]
