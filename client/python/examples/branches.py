"""An agent that packs a bag. It fails, rolls back, tries two branches and keeps the better.

It first empties the URL's database: python branches.py redis://localhost:6379/100
"""

import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import cairn_kv

LIMIT_KG = 10
THINGS = {"tent": (6, 30), "stove": (3, 14), "rope": (4, 16), "map": (2, 9), "axe": (9, 33)}


def pack(memory: cairn_kv.Client, rank: Callable[[int, int], float], *, weighs: bool = True) -> int:
    """Pack the highest-ranked items first. All agent state is in its database."""
    for name in sorted(THINGS, key=lambda name: -rank(*THINGS[name])):
        if not weighs or total(memory, 0) + THINGS[name][0] <= LIMIT_KG:
            memory.sadd("bag", name)
            memory.set(f"why:{name}", f"its rank is {rank(*THINGS[name]):.1f}")
        time.sleep(0.1)  # A model would think here.
    return total(memory, 1)


def total(memory: cairn_kv.Client, column: int) -> int:
    return sum(THINGS[name.decode()][column] for name in memory.sscan_iter("bag"))


with cairn_kv.connect(sys.argv[1]) as memory:
    if memory.number == 0:
        sys.exit("This agent empties its database. Give it one of its own: end the URL with /100.")
    memory.forget()
    memory.set("goal", f"the most useful bag of {LIMIT_KG} kg")
    memory.snapshot("start", replace=True)

    pack(memory, lambda kg, use: use, weighs=False)
    print(f"failed with {total(memory, 0)} kg, after {len(memory.diff('start').added)} new keys")
    memory.rollback("start")

    ranks: list[Callable[[int, int], float]] = [lambda kg, use: use, lambda kg, use: use / kg]
    ways = [memory.branch(ttl_ms=60_000) for _ in ranks]
    with ThreadPoolExecutor() as side_by_side:
        uses = list(side_by_side.map(pack, ways, ranks))
    print(f"two ways are worth {uses}")

    memory.adopt(ways[uses.index(max(uses))])
    for way in ways:
        way.close()  # The branch expires a minute later.
    print(f"kept {sorted(name.decode() for name in memory.sscan_iter('bag'))}")
