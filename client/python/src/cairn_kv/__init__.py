"""Memory for agents that outlives their processes, in Cairn or another Redis-compatible server."""

from ._client import Client
from ._connect import connect
from ._databases import Difference
from ._server import server

__all__ = ["Client", "Difference", "connect", "server"]
__version__ = "0.1.0"
