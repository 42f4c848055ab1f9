"""The kinds of commands, as far as they matter when one is sent again."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

Words = Sequence[Any]

# These commands change no data. A test holds the list against the server's own table.
_READS = """
    BITCOUNT BITFIELD_RO BITPOS DBSIZE DUMP EVALSHA_RO EVAL_RO EXISTS EXPIRETIME FCALL_RO GEODIST
    GEOHASH GEOPOS GEORADIUSBYMEMBER_RO GEORADIUS_RO GEOSEARCH GET GETBIT GETRANGE HEXISTS
    HEXPIRETIME HGET HGETALL HKEYS HLEN HMGET HPEXPIRETIME HPTTL HRANDFIELD HSCAN HSTRLEN HTTL HVALS
    KEYS LCS LINDEX LLEN LPOS LRANGE MEMORY|USAGE MGET OBJECT PEXPIRETIME PFCOUNT PTTL RANDOMKEY
    SCAN SCARD SDIFF SINTER SINTERCARD SISMEMBER SMEMBERS SMISMEMBER SORT_RO SRANDMEMBER SSCAN
    STRLEN SUBSTR SUNION TOUCH TTL TYPE XINFO XLEN XPENDING XRANGE XREAD XREVRANGE ZCARD ZCOUNT
    ZDIFF ZINTER ZINTERCARD ZLEXCOUNT ZMSCORE ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANK
    ZREVRANGE ZREVRANGEBYLEX ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION SDIFFCARD SUNIONCARD

    JSON.ARRINDEX JSON.ARRLEN JSON.GET JSON.MGET JSON.OBJKEYS JSON.OBJLEN JSON.RESP JSON.STRLEN
    JSON.TYPE FT.AGGREGATE FT.ALIASLIST FT.INFO FT.SEARCH FT._LIST

    CAIRN.DB|DIFF CAIRN.DB|INFO CAIRN.DB|LIST CAIRN.DB|NUMBER CAIRN.DB|SNAPSHOTS CAIRN.READ
    CAIRN.DB|CHANGES CAIRN.STAT CAIRN.TENANT|INFO CAIRN.TENANT|LIST

    COMMAND CONFIG|GET ECHO INFO PING PUBSUB SCRIPT|EXISTS SCRIPT|LOAD TIME UNWATCH WATCH
    PSUBSCRIBE PUNSUBSCRIBE SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE UNSUBSCRIBE
"""
_HARMLESS = frozenset(_READS.split())
# One shard may refuse its part of these commands after another has executed its own.
_OVER_SHARDS = ("DEL", "UNLINK", "MSET", "JSON.MSET", "FLUSH", "SWAPDB", "FT.", "CAIRN.")
# A script may answer with any error after it has written.
_SCRIPTS = ("EVAL", "FCALL")
# A node answers these by itself, so no shard has a reply to keep. A test checks this list too.
_OF_NODE_NAMES = """
    ACL ASKING AUTH BGREWRITEAOF BGSAVE CLIENT CLUSTER COMMAND COMMANDLOG CONFIG DEBUG DISCARD ECHO
    EXEC FAILOVER FT.CURSOR FUNCTION HELLO HIMPORT HOTKEYS INFO LASTSAVE LATENCY LOLWUT MEMORY
    MIGRATE MODULE MONITOR MULTI PFSELFTEST PING PSUBSCRIBE PSYNC PUBLISH PUBSUB PUNSUBSCRIBE QUIT
    READONLY READWRITE REPLCONF REPLICAOF RESET ROLE SAVE SCRIPT SELECT SHUTDOWN SLAVEOF SLOWLOG
    SPUBLISH SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE SYNC TIME UNSUBSCRIBE UNWATCH WATCH

    CAIRN.ADOPT CAIRN.BACKUP CAIRN.CLUSTER CAIRN.CREATE CAIRN.MAP CAIRN.ONCE CAIRN.RAFT CAIRN.READ
    CAIRN.SEAL CAIRN.STAT CAIRN.TENANT CAIRN.WRITE SENTINEL
"""
_OF_NODE = frozenset(_OF_NODE_NAMES.split())
_BLOCKING = ("BLMOVE", "BLMPOP", "BLPOP", "BRPOP", "BZMPOP", "BZPOP", "WAIT")
# The replies of a longer pipeline would take too much of the room that a shard has for receipts.
_PIPELINE_COMMANDS_MAX = 4096


class Idempotent(str):
    """The name of a command that this package has made safe to execute twice."""


class Command:
    """The facts about one command."""

    def __init__(self, words: Words) -> None:
        # redis-py gives some subcommands in the command's own word.
        self.words = inner = (*words[0].split(), *words[1:])
        if _name(inner, 0) == "CAIRN.IN":
            inner = inner[4 if _name(inner, 2) == "AT" else 2 :]
        self.name = name = _name(inner, 0)
        self.is_harmless = (
            name in _HARMLESS
            or isinstance(words[0], Idempotent)
            or f"{name}|{_name(inner, 1)}" in _HARMLESS
        )
        self.is_of_node = name in _OF_NODE
        self.blocks = name.startswith(_BLOCKING) or (
            name.startswith("XREAD") and any(_name(inner, n) == "BLOCK" for n in range(len(inner)))
        )

    @property
    def is_refused_whole(self) -> bool:
        """Whether a refusal proves that nothing of it was executed."""
        return self.name == "CAIRN.DB" or not self.name.startswith(_OVER_SHARDS + _SCRIPTS)


class Batch:
    """Commands that are sent together: a single one, a pipeline or a transaction."""

    def __init__(self, commands: Sequence[Words]) -> None:
        self.commands = each = list(map(Command, commands))
        self.is_transaction = len(each) > 1 and (each[0].name, each[-1].name) == ("MULTI", "EXEC")
        self._body = each[1:-1] if self.is_transaction else each
        self._writes = [place for place, one in enumerate(self._body) if not one.is_harmless]
        self.is_harmless = not self._writes

    @property
    def is_refused_whole(self) -> bool:
        return len(self.commands) == 1 and self.commands[0].is_refused_whole

    @property
    def only_blocks(self) -> bool:
        return len(self.commands) == 1 and self.commands[0].blocks

    def places_of_prefix(self) -> list[int]:
        """The commands that get CAIRN.ONCE: none, unless the whole batch can then be repeated."""
        if self.is_harmless or any(
            one.blocks or (one.is_of_node and not one.is_harmless) for one in self._body
        ):
            return []
        if self.is_transaction:
            return [len(self.commands) - 1]
        if len(self.commands) > _PIPELINE_COMMANDS_MAX:
            return []
        # A repeated read would see the writes behind it, so its first reply is kept too.
        return [place for place in range(self._writes[-1] + 1) if not self._body[place].is_of_node]


def _name(words: Words, place: int) -> str:
    word = words[place] if place < len(words) else ""
    # The word may be a long key or script, and no name is that long.
    if isinstance(word, bytes):
        word = word[:32].decode("latin-1")
    return word[:32].upper() if isinstance(word, str) else ""
