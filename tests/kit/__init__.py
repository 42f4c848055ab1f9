"""What the Python tests, rigs and benchmarks share. It needs only the standard library.

Put the repository's `tests` directory on `PYTHONPATH`, and `import kit`.
"""

from .containers import Container
from .load import bystander, percentile
from .resp import HOST, Command, Connection, ReplyError
from .servers import (
    Cluster,
    Node,
    Options,
    Redis,
    Server,
    clean_environment,
    cpu_seconds,
    free_ports,
    parse_options,
)
from .waiting import TIMEOUT_S, RigError, check, until

__all__ = [
    "HOST",
    "TIMEOUT_S",
    "Cluster",
    "Command",
    "Connection",
    "Container",
    "Node",
    "Options",
    "Redis",
    "ReplyError",
    "RigError",
    "Server",
    "bystander",
    "check",
    "clean_environment",
    "cpu_seconds",
    "free_ports",
    "parse_options",
    "percentile",
    "until",
]
