"""Formats results as Markdown."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import groupby
from math import floor, log10
from statistics import median
from typing import TypeVar

from measure import Rounds, Sample

T = TypeVar("T")

# Ratios below this are printed in bold.
BEHIND = 0.9


@dataclass(frozen=True)
class Row:
    name: str
    values: Rounds[float]
    lower_is_better: bool = False
    # The row's name in the README, if it appears there.
    headline: str = ""
    # The same measurement under other conditions, by the name of its columns.
    variants: dict[str, Rounds[float]] = field(default_factory=dict)


# A section is paragraphs and rows. Consecutive rows form a table.
Section = Iterator[str | Row]


def each(results: Rounds[T], figure: Callable[[T], float]) -> Rounds[float]:
    return {setup: list(map(figure, rounds)) for setup, rounds in results.items()}


def throughput(name: str, samples: Rounds[Sample], headline: str = "") -> Row:
    return Row(name, each(samples, lambda it: it.requests / it.seconds / 1e3), False, headline)


def per_cpu_second(name: str, samples: Rounds[Sample], headline: str = "") -> Row:
    return Row(name, each(samples, lambda it: it.requests / it.cpu_seconds / 1e3), False, headline)


def p99(name: str, samples: Rounds[Sample], headline: str = "") -> Row:
    return Row(name, each(samples, lambda it: it.p99_ms), True, headline)


def number(value: float) -> str:
    """Round to three significant digits, but keep all integer digits and at most two decimals."""
    return f"{value:,.{max(0, 2 - floor(log10(max(value, 1))))}f}"


def spread(values: list[float]) -> str:
    """Return the median, and half of the range as a share of it."""
    middle = median(values)
    if len(values) == 1 or not middle:
        return number(middle)
    return f"{number(middle)} ±{(max(values) - min(values)) / 2 / middle:.0%}"


def ratio(own: list[float], peers: list[list[float]], lower_is_better: bool) -> str:
    """Compare round by round with the peer that has the best median. Above 1, Cairn is better."""
    best = (min if lower_is_better else max)(peers, key=median)
    pairs = zip(best, own, strict=True) if lower_is_better else zip(own, best, strict=True)
    ratios = [above / below for above, below in pairs]
    return f"**{spread(ratios)}**" if median(ratios) < BEHIND else spread(ratios)


def cells(row: Row) -> dict[str, str]:
    """Return a row's cells by column. Peers without an AOF get only a ratio, unless alone."""
    builds = {it.program.label: own for it, own in row.values.items() if it.program.is_cairn}
    peers = {it: own for it, own in row.values.items() if not it.program.is_cairn}
    logged = {it.program.label: own for it, own in peers.items() if it.is_logged}
    plain = {it.program.label: own for it, own in peers.items() if not it.is_logged}
    found = {label: spread(own) for label, own in (builds | (logged or plain)).items()}
    for label, own in builds.items():
        for title, others in [("Ratio", logged or plain), ("Ratio, no AOF", logged and plain)]:
            if others:
                column = f"{title}: {label}" if len(builds) > 1 else title
                found[column] = ratio(own, [*others.values()], row.lower_is_better)
    for variant, values in row.variants.items():
        more = cells(Row(row.name, values, row.lower_is_better)).items()
        found |= {f"{title}, {variant}": it for title, it in more if title not in logged | plain}
    return found


def table(rows: list[Row]) -> str:
    lines = [{"": row.name} | cells(row) for row in rows]
    columns = [*dict.fromkeys(column for line in lines for column in line)]
    body = [f"| {' | '.join(line.get(it, '') for it in columns)} |" for line in lines]
    return "\n".join([f"|{' | '.join(columns)} |", "|---" * len(columns) + "|", *body])


def markdown(parts: Iterable[str | Row]) -> str:
    blocks = []
    for _, run in groupby(parts, type):
        group = list(run)
        rows = [part for part in group if isinstance(part, Row)]
        blocks += [table(rows)] if rows else [str(part) for part in group]
    return "\n\n".join(blocks) + "\n"
