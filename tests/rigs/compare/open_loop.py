"""Latency at fixed request rates: a plot and its tables for each scenario."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from statistics import median

from measure import SET, Bench, Results, Sample
from plot import Curve, draw
from report import CPU, P50, P99, THROUGHPUT, Section, number, table
from servers import Mode, Program, Setup

SUSTAINED_SHARE = 0.95
DEFAULT, EVERYSEC, ALWAYS = Mode(), Mode("everysec"), Mode("always")
WAIT, WAITAOF = Mode(barrier="WAIT 1 0"), Mode("always", "WAITAOF 1 1 0")


def is_sustained(rate: int, samples: list[Sample]) -> bool:
    return median(sample.per_second for sample in samples) >= SUSTAINED_SHARE * rate


def rate_table(title: str, steps: dict[int, Results], cell: Callable[[list[Sample]], str]) -> str:
    def describe(rate: int, samples: list[Sample] | None) -> str:
        if samples is None:
            return ""
        if is_sustained(rate, samples):
            return cell(samples)
        return f"not sustained: {number(THROUGHPUT.median(samples))} k/s"

    rows = [
        [setup.name, *(describe(rate, results.get(setup)) for rate, results in steps.items())]
        for setup in steps[min(steps)]
    ]
    return table([title, *(f"{rate:,}/s" for rate in steps)], rows)


def _details(samples: list[Sample]) -> str:
    return f"{number(P50.median(samples))}; {number(CPU.median(samples))}"


@dataclass(frozen=True)
class Scenario:
    name: str
    title: str
    nodes: int
    on_disk: bool
    description: str
    # The first modes of the two lists have equal durability.
    peer_modes: tuple[Mode, ...]
    cairn_modes: tuple[Mode, ...] = (DEFAULT,)

    def _modes(self, program: Program) -> tuple[Mode, ...]:
        return self.cairn_modes if program.is_cairn else self.peer_modes

    def _measure(self, bench: Bench, setups: list[Setup]) -> dict[int, Results]:
        steps = {}
        with bench.start(setups, self.on_disk) as servers:
            bench.preload_keys(servers)
            for rate in bench.rates:
                load = replace(SET, rate=rate)
                steps[rate] = bench.alternate(servers, [load])[load]
                servers = [it for it in servers if is_sustained(rate, steps[rate][it.setup])]
                if not servers:
                    break
        return steps

    def _curve(self, bench: Bench, setup: Setup, steps: dict[int, Results]) -> Curve:
        tried = {rate: results[setup] for rate, results in steps.items() if setup in results}
        points = [(rate, P99.median(it)) for rate, it in tried.items() if is_sustained(rate, it)]
        color = bench.programs.index(setup.program)
        dash = self._modes(setup.program).index(setup.mode)
        return Curve(setup.name, color, dash, points, len(points) < len(tried))

    def run(self, bench: Bench) -> Section:
        wanted = [Setup(it, mode, self.nodes) for it in bench.programs for mode in self._modes(it)]
        setups = [it for it in wanted if it.mode != WAITAOF or it.program.has_waitaof]
        steps = self._measure(bench, setups)
        file = f"comparison-{self.name}.svg"
        paragraphs = [
            self.description,
            *(f"Not measured: {it.name} needs version 7.2." for it in wanted if it not in setups),
            f"![{self.title}: p99 latency against throughput]({file})",
            rate_table(P99.name, steps, P99.cell),
            rate_table(f"{P50.name}; {CPU.name}", steps, _details),
        ]
        curves = [self._curve(bench, setup, steps) for setup in setups]
        return Section(self.title, paragraphs, {file: draw(self.title, curves)})


SCENARIOS = [
    Scenario(
        "one-memory",
        "One node in memory",
        nodes=1,
        on_disk=False,
        description="Cairn and the peers with `appendfsync always` log each write to tmpfs before "
        "replying, so it survives `kill -9` but not a reboot. Without an AOF, the peers' default, "
        "it survives neither.",
        peer_modes=(ALWAYS, DEFAULT),
    ),
    Scenario(
        "one-disk",
        "One node on disk",
        nodes=1,
        on_disk=True,
        description="With `always`, Cairn's default, every server syncs a write before replying. "
        "With `everysec`, the default for an AOF, a power loss can lose about a second of writes.",
        peer_modes=(ALWAYS, EVERYSEC),
        cairn_modes=(ALWAYS, EVERYSEC),
    ),
    Scenario(
        "three-memory",
        "Three nodes in memory",
        nodes=3,
        on_disk=False,
        description="Cairn and the peers with `WAITAOF 1 1` acknowledge a write once two nodes "
        "have logged it to tmpfs. With `WAIT 1`, two processes have it but neither has logged it. "
        "By default, the peers wait for no replica.",
        peer_modes=(WAITAOF, DEFAULT, WAIT),
    ),
    Scenario(
        "three-disk",
        "Three nodes on disk",
        nodes=3,
        on_disk=True,
        description="Cairn and the peers with `WAITAOF 1 1` acknowledge a write once two nodes "
        "have synced it; `WAIT 1` does not promise a replica's sync. With `everysec`, the peers "
        "wait for neither a sync nor a replica. All nodes share one disk.",
        peer_modes=(WAITAOF, EVERYSEC, replace(WAIT, sync="always")),
    ),
]
