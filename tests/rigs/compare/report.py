"""Formats samples as Markdown."""

from collections.abc import Callable
from dataclasses import dataclass, field
from math import floor, log10
from statistics import median

from measure import Load, Results, Sample


@dataclass
class Section:
    title: str
    paragraphs: list[str]
    # SVG text by file name.
    plots: dict[str, str] = field(default_factory=dict)

    def __str__(self) -> str:
        return "\n\n".join([f"## {self.title}", *self.paragraphs]) + "\n"


def number(value: float) -> str:
    """Rounds to three significant digits, but keeps all integer digits and at most two decimals."""
    return f"{value:,.{max(0, 2 - floor(log10(max(value, 1))))}f}"


def spread(values: list[float]) -> str:
    return f"{number(median(values))} ({number(min(values))}-{number(max(values))})"


@dataclass(frozen=True)
class Metric:
    name: str
    of: Callable[[Sample], float]
    lower_is_better: bool = False

    def median(self, samples: list[Sample]) -> float:
        return median(map(self.of, samples))

    def cell(self, samples: list[Sample]) -> str:
        return spread([self.of(sample) for sample in samples])

    def ratio(self, samples: list[Sample], baselines: list[list[Sample]]) -> str:
        """Compares round by round with the baseline that has the best median."""
        best = (min if self.lower_is_better else max)(baselines, key=self.median)
        return spread([self.of(a) / self.of(b) for a, b in zip(samples, best, strict=True)])


EFFICIENCY = Metric("k ops per CPU second", lambda it: it.commands / it.cpu_seconds / 1e3)
THROUGHPUT = Metric("k ops/s", lambda it: it.per_second / 1e3)
P99 = Metric("p99 in ms", lambda it: it.p99_ms, lower_is_better=True)
P50 = Metric("p50 in ms", lambda it: it.p50_ms, lower_is_better=True)
CPU = Metric(
    "CPU µs per operation", lambda it: it.cpu_seconds / it.commands * 1e6, lower_is_better=True
)


def table(heading: list[str], rows: list[list[str]]) -> str:
    lines = [f"| {' | '.join(cells)} |" for cells in [heading, *rows]]
    return "\n".join([lines[0], "|---" * len(heading) + "|", *lines[1:]])


def comparison(metric: Metric, rows: dict[Load, Results]) -> str:
    """Returns a table with a column per program, and a ratio per Cairn build if there are peers."""
    lines = []
    for load, results in rows.items():
        cells = {metric.name: load.name}
        for setup, samples in results.items():
            rejected = sum(sample.rejected for sample in samples)
            note = f"; {rejected:,} rejected" if rejected else ""
            cells[setup.program.label] = metric.cell(samples) + note
        peers = [samples for setup, samples in results.items() if not setup.program.is_cairn]
        for setup, samples in results.items():
            if setup.program.is_cairn and peers:
                cells[f"{setup.program.label} ÷ better peer"] = metric.ratio(samples, peers)
        lines.append(cells)
    return table(list(lines[0]), [list(cells.values()) for cells in lines])
