"""Draws p99 latency against throughput as SVG, on logarithmic axes."""

from dataclasses import dataclass
from html import escape
from math import ceil, floor, log10

WIDTH, HEIGHT = 800, 330
LEFT, RIGHT, TOP, BOTTOM = 60, 500, 36, 280
# From the Okabe-Ito palette, which suits color-blind readers.
COLORS = ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9"]
DASHES = ["none", "7 4", "2 3"]


@dataclass
class Curve:
    name: str
    color: int
    dash: int
    # Requests per second and p99 in ms, for the sustained rates.
    points: list[tuple[int, float]]
    is_saturated: bool

    def stroke(self, points: list[tuple[float, float]], ends_in_ring: bool = False) -> str:
        color = COLORS[self.color % len(COLORS)]
        path = " ".join(f"{x:.0f},{y:.0f}" for x, y in points)
        marks = [f'<circle cx="{x:.0f}" cy="{y:.0f}" r="2"/>' for x, y in points]
        if ends_in_ring and marks:
            marks[-1] = marks[-1].replace('r="2"', 'r="5" fill="#fff"')
        return (
            f'<g stroke="{color}" fill="{color}" stroke-width="2"><polyline points="{path}" '
            f'fill="none" stroke-dasharray="{DASHES[self.dash]}"/>{"".join(marks)}</g>'
        )


def _text(x: float, y: float, text: str, anchor: str = "start") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}">{escape(text)}</text>'


def draw(title: str, curves: list[Curve]) -> str:
    points = [point for curve in curves for point in curve.points] or [(1000, 1.0)]
    rates = sorted({rate for rate, _ in points})
    low = floor(log10(min(ms for _, ms in points)))
    high = max(low + 1, ceil(log10(max(ms for _, ms in points))))
    first, last = rates[0] / 1.1, rates[-1] * 1.1

    def x(rate: float) -> float:
        return LEFT + (RIGHT - LEFT) * log10(rate / first) / log10(last / first)

    def y(ms: float) -> float:
        return BOTTOM - (BOTTOM - TOP) * (log10(ms) - low) / (high - low)

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}" '
        f'viewBox="0 0 {WIDTH} {HEIGHT}" font-family="sans-serif" font-size="12" fill="#222">',
        # An image cannot see the page's theme, so it has its own background.
        f'<rect width="{WIDTH}" height="{HEIGHT}" rx="6" fill="#fff"/>',
        _text(LEFT, TOP - 14, f"{title}: p99 latency in ms (lower is better)"),
        _text((LEFT + RIGHT) / 2, BOTTOM + 38, "thousands of SETs per second", "middle"),
    ]
    for ms in [step * 10.0**power for power in range(low, high + 1) for step in (1, 3)][:-1]:
        parts.append(f'<path d="M{LEFT} {y(ms):.0f}H{RIGHT}" stroke="#ddd"/>')
        parts.append(_text(LEFT - 6, y(ms) + 4, f"{ms:g}", "end"))
    for rate in rates:
        parts.append(f'<path d="M{x(rate):.0f} {TOP}V{BOTTOM}" stroke="#ddd"/>')
        parts.append(_text(x(rate), BOTTOM + 17, f"{rate / 1e3:g}", "middle"))
    for at, curve in enumerate(curves):
        row = TOP + 20 * at
        parts += [
            curve.stroke([(x(rate), y(ms)) for rate, ms in curve.points], curve.is_saturated),
            curve.stroke([(RIGHT + 16, row), (RIGHT + 56, row)]),
            _text(RIGHT + 64, row + 4, curve.name),
        ]
    parts.append(_text(RIGHT + 16, BOTTOM + 38, "Ring: the next rate was not sustained."))
    return "\n".join([*parts, "</svg>\n"])
