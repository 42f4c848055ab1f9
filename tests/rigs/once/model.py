"""One client's requests and their expected replies."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from typing import Any, Literal, NamedTuple

# All clients increment this key. Their other keys are private.
SUM = "sum"
ANY = object()
_LONG_BYTES = 2 << 20
_ROUNDS_PER_LONG_VALUE = 25
_SCRIPT = "redis.call('RPUSH', KEYS[2], ARGV[1]) return redis.call('INCR', KEYS[1])"


class Step(NamedTuple):
    words: tuple[Any, ...]
    wanted: Any


class Request(NamedTuple):
    way: Literal["alone", "pipeline", "transaction", "watched"]
    steps: list[Step]


def _alone(step: Step) -> Request:
    return Request("alone", [step])


class Slot:
    """A counter and a list of rising numbers, with one hash tag."""

    def __init__(self, tag: str) -> None:
        self._counter, self._list = f"{{{tag}}}:counter", f"{{{tag}}}:list"
        self._count = self._pushed = self._popped = 0

    def incr(self) -> Step:
        self._count += 1
        return Step(("INCR", self._counter), self._count)

    def push(self) -> Step:
        self._pushed += 1
        return Step(("RPUSH", self._list, self._pushed), self._pushed - self._popped)

    def pop(self) -> Step:
        if self._popped == self._pushed:
            return Step(("LPOP", self._list), None)
        self._popped += 1
        return Step(("LPOP", self._list), b"%d" % self._popped)

    def script(self) -> Step:
        self._count, self._pushed = self._count + 1, self._pushed + 1
        return Step(("EVAL", _SCRIPT, 2, self._counter, self._list, self._pushed), self._count)

    def get(self) -> Step:
        return Step(("GET", self._counter), b"%d" % self._count if self._count else None)

    def length(self) -> Step:
        return Step(("LLEN", self._list), self._pushed - self._popped)

    def elements(self) -> Step:
        numbers = range(self._popped + 1, self._pushed + 1)
        return Step(("LRANGE", self._list, 0, -1), [b"%d" % number for number in numbers])


class Model:
    def __init__(self, name: str, random: Random) -> None:
        self._client, self._random = name, random
        self.added = self._generation = 0
        self.abandon_keys()

    def abandon_keys(self) -> None:
        """Switch to new keys, so that a failure is counted only once."""
        self._generation += 1
        self._name = f"{self._client}:{self._generation}"
        self._slots = [Slot(f"{self._name}:{number}") for number in range(4)]

    def round(self, *, is_spread: bool, is_patient: bool) -> Iterator[Request]:
        """Yield requests of each kind. The model treats a yielded request as executed."""
        kinds = [self._singles, self._pipeline, self._transactions]
        if is_spread:
            kinds.append(self._over_shards)
        if self._random.randrange(_ROUNDS_PER_LONG_VALUE) == 0 and is_patient:
            kinds.append(self._long_value)
        self._random.shuffle(kinds)
        for kind in kinds:
            yield from kind()

    def audit(self) -> Request:
        steps = [step for slot in self._slots for step in (slot.get(), slot.elements())]
        return Request("pipeline", steps)

    def _singles(self) -> Iterator[Request]:
        for write in (Slot.incr, Slot.push, Slot.script, Slot.pop):
            yield _alone(write(self._random.choice(self._slots)))
        self.added += 1
        yield _alone(Step(("INCR", SUM), ANY))

    def _pipeline(self) -> Iterator[Request]:
        yield Request("pipeline", self._steps(self._random.sample(self._slots, 2), 10))

    def _transactions(self) -> Iterator[Request]:
        slot = self._random.choice(self._slots)
        yield Request("transaction", self._steps([slot], 4))
        # The first step reads the watched key, before MULTI.
        yield Request("watched", [slot.get(), slot.incr(), *self._steps([slot], 2)])

    def _over_shards(self) -> Iterator[Request]:
        keys = [f"{self._name}:spread:{number}" for number in range(6)]
        value = self._random.randbytes(8)
        yield _alone(Step(("MSET", *(word for key in keys for word in (key, value))), True))
        yield _alone(Step(("MGET", *keys), [value] * len(keys)))
        yield _alone(Step(("DEL", *keys), len(keys)))
        yield _alone(Step(("EXISTS", *keys), 0))

    def _long_value(self) -> Iterator[Request]:
        key, value = f"{self._name}:long", self._random.randbytes(64) * (_LONG_BYTES // 64)
        name, wanted = self._random.choice([("APPEND", _LONG_BYTES), ("SETNX", True)])
        yield _alone(Step((name, key, value), wanted))
        yield _alone(Step(("GET", key), value))
        yield _alone(Step(("DEL", key), 1))

    def _steps(self, slots: list[Slot], count: int) -> list[Step]:
        kinds = [Slot.incr, Slot.push, Slot.pop, Slot.script, Slot.get, Slot.length]
        return [kind(self._random.choice(slots)) for kind in self._random.choices(kinds, k=count)]
