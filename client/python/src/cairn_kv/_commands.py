"""Classification of commands by retry safety."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

Words = Sequence[Any]

# Commands that modify no data. A test checks this list against the server's command table.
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
    CAIRN.DB|CHANGES CAIRN.DB|DEFAULTS CAIRN.GATHER CAIRN.STAT CAIRN.TENANT|INFO CAIRN.TENANT|LIST

    COMMAND CONFIG|GET ECHO INFO PING PUBSUB SCRIPT|EXISTS SCRIPT|LOAD TIME UNWATCH WATCH
    PSUBSCRIBE PUNSUBSCRIBE SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE UNSUBSCRIBE
"""
_HARMLESS = frozenset(_READS.split())
# Not always atomic across shards: one shard may reject its part after another has executed.
_OVER_SHARDS = ("DEL", "UNLINK", "MSET", "JSON.MSET", "FLUSH", "SWAPDB", "FT.", "CAIRN.")
# A script may return any error after it has written.
_SCRIPTS = ("EVAL", "FCALL")
# Node-local commands, for which no shard stores a reply. A test checks this list too.
_OF_NODE_NAMES = """
    ACL ASKING AUTH BGREWRITEAOF BGSAVE CLIENT CLUSTER COMMAND COMMANDLOG CONFIG DEBUG DISCARD ECHO
    EXEC FAILOVER FT.CURSOR FUNCTION HELLO HIMPORT HOTKEYS INFO LASTSAVE LATENCY LOLWUT MEMORY
    MIGRATE MODULE MONITOR MULTI PFSELFTEST PING PSUBSCRIBE PSYNC PUBLISH PUBSUB PUNSUBSCRIBE QUIT
    READONLY READWRITE REPLCONF REPLICAOF RESET ROLE SAVE SCRIPT SELECT SHUTDOWN SLAVEOF SLOWLOG
    SPUBLISH SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE SYNC TIME UNSUBSCRIBE UNWATCH WATCH CAIRN.ADOPT
    CAIRN.BACKUP CAIRN.CLUSTER CAIRN.CREATE CAIRN.ERASE CAIRN.MAP CAIRN.ONCE CAIRN.RAFT CAIRN.READ
    CAIRN.SEAL CAIRN.STAT CAIRN.TENANT CAIRN.WRITE CAIRN.DB|DEFAULT CAIRN.DELPREFIX SENTINEL
"""
_OF_NODE = frozenset(_OF_NODE_NAMES.split())
# The commands whose subcommands differ in these lists.
_CONTAINERS = frozenset(name.partition("|")[0] for name in _HARMLESS | _OF_NODE if "|" in name)
_BLOCKING = ("BLMOVE", "BLMPOP", "BLPOP", "BRPOP", "BZMPOP", "BZPOP", "WAIT")
# Commands that can wait for a whole cluster, or have their own way of receiving.
_SLOW = ("CAIRN.", "FLUSH", "FT.", "SWAPDB")
# A longer pipeline would use too much of a shard's capacity for deduplication records.
_PIPELINE_COMMANDS_MAX = 4096


class Idempotent(str):
    """A command name that marks the call as safe to retry."""


class Command:
    """The retry-related properties of a command."""

    def __init__(self, words: Words) -> None:
        # redis-py sometimes passes command and subcommand as one argument.
        self.words = inner = (*words[0].split(), *words[1:])
        if (name := _name(inner, 0)) == "CAIRN.IN":
            inner = inner[4 if _name(inner, 2) == "AT" else 2 :]
            name = _name(inner, 0)
        self.name = name
        names = (name, f"{name}|{_name(inner, 1)}") if name in _CONTAINERS else (name,)
        self.is_harmless = isinstance(words[0], Idempotent) or not _HARMLESS.isdisjoint(names)
        self.is_of_node = not _OF_NODE.isdisjoint(names)
        self.blocks = name.startswith(_BLOCKING) or (
            name.startswith("XREAD") and any(_name(inner, n) == "BLOCK" for n in range(len(inner)))
        )

    @property
    def is_shareable(self) -> bool:
        """Whether other callers' commands may follow it on its connection."""
        return not (self.blocks or self.is_of_node or self.name.startswith(_SLOW))

    @property
    def is_refused_whole(self) -> bool:
        """Whether a rejection guarantees that no part of the command executed."""
        return self.name == "CAIRN.DB" or not self.name.startswith(_OVER_SHARDS + _SCRIPTS)


class Batch:
    """Commands that are sent together: a single one, a pipeline or a transaction."""

    def __init__(self, commands: Sequence[Words]) -> None:
        self.commands = each = list(map(Command, commands))
        self.is_transaction = len(each) > 1 and (each[0].name, each[-1].name) == ("MULTI", "EXEC")
        self.is_harmless = self._can_deduplicate = True
        # Positions in the body: of the commands that shards execute, and how many of them lead up
        # to the last write. One pass finds all, since every call pays for it.
        self._places: list[int] = []
        self._prefixed = 0
        for place, one in enumerate(each[1:-1] if self.is_transaction else each):
            if not one.is_of_node:
                self._places.append(place)
            if not one.is_harmless:
                self.is_harmless, self._prefixed = False, len(self._places)
            if one.blocks or (one.is_of_node and not one.is_harmless):
                self._can_deduplicate = False

    @property
    def is_refused_whole(self) -> bool:
        return len(self.commands) == 1 and self.commands[0].is_refused_whole

    @property
    def only_blocks(self) -> bool:
        return len(self.commands) == 1 and self.commands[0].blocks

    def places_of_prefix(self) -> list[int]:
        """Return the indexes to prefix with CAIRN.ONCE; none if a retry would still be unsafe."""
        if self.is_harmless or not self._can_deduplicate:
            return []
        if self.is_transaction:
            return [len(self.commands) - 1]
        if len(self.commands) > _PIPELINE_COMMANDS_MAX:
            return []
        # A retried read would see the batch's later writes, so it is deduplicated too.
        return self._places[: self._prefixed]


def _name(words: Words, place: int) -> str:
    word = words[place] if place < len(words) else ""
    # Truncate: the argument may be a large key or script, and command names are short.
    if isinstance(word, bytes):
        word = word[:32].decode("latin-1")
    return word[:32].upper() if isinstance(word, str) else ""
