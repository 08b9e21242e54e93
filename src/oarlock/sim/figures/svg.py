"""Draws a chart of lines and dots as SVG. The output is deterministic."""

import math
from collections.abc import Sequence
from html import escape

import msgspec

Point = tuple[float, float]

WIDTH, HEIGHT = 760, 400
LEFT, RIGHT, TOP, BOTTOM = 60, 190, 40, 50
COLOURS = ("#d1495b", "#b8860b", "#2e8b57", "#1f77b4", "#8e44ad", "#555555", "#e67e22", "#17a2b8", "#7f8c1f")
_FONT = 'font-family="sans-serif" font-size="12"'


class Axis(msgspec.Struct, frozen=True):
    """One axis of a chart, from `low` to `high`. The bounds must differ."""

    label: str
    low: float
    high: float
    ticks: tuple[float, ...]
    log: bool = False

    def share(self, value: float) -> float:
        """Map a value to its position, from 0 to 1; values outside the axis are drawn at its edge."""
        if self.log:
            found = math.log(max(value, self.low) / self.low) / math.log(self.high / self.low)
        else:
            found = (value - self.low) / (self.high - self.low)
        return min(1.0, max(0.0, found))


class Curve(msgspec.Struct, frozen=True):
    """A curve in a chart: its lines and dots, and its label in the legend."""

    label: str
    line: tuple[Point, ...] = ()
    dashed: tuple[Point, ...] = ()
    dots: tuple[Point, ...] = ()


def chart(title: str, across: Axis, up: Axis, curves: Sequence[Curve], notes: Sequence[str] = ()) -> str:
    """Return the chart as an SVG file. `notes` appear below the legend."""
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" {_FONT}>',
        f'<rect width="{WIDTH}" height="{HEIGHT}" fill="white"/>',
        f'<text x="{LEFT}" y="22" font-size="14">{escape(title)}</text>',
        *_grid(across, up),
    ]
    for number, curve in enumerate(curves):
        parts += _curve(curve, COLOURS[number % len(COLOURS)], across, up)
    parts += _legend(curves, notes)
    return "\n".join([*parts, "</svg>", ""])


def _x(axis: Axis, value: float) -> str:
    return _short(LEFT + axis.share(value) * (WIDTH - LEFT - RIGHT))


def _y(axis: Axis, value: float) -> str:
    return _short(HEIGHT - BOTTOM - axis.share(value) * (HEIGHT - TOP - BOTTOM))


def _short(number: float) -> str:
    return f"{number:.1f}".removesuffix(".0")


def _grid(across: Axis, up: Axis) -> list[str]:
    left, right, top, bottom = LEFT, WIDTH - RIGHT, TOP, HEIGHT - BOTTOM
    parts = []
    for tick in across.ticks:
        x = _x(across, tick)
        parts.append(f'<path d="M{x} {top}V{bottom}" stroke="#ddd"/>')
        parts.append(f'<text x="{x}" y="{bottom + 16}" text-anchor="middle">{tick:,g}</text>')
    for tick in up.ticks:
        y = _y(up, tick)
        parts.append(f'<path d="M{left} {y}H{right}" stroke="#ddd"/>')
        parts.append(f'<text x="{left - 6}" y="{y}" dy="4" text-anchor="end">{tick:,g}</text>')
    width, height = right - left, bottom - top
    parts.append(f'<rect x="{left}" y="{top}" width="{width}" height="{height}" fill="none" stroke="#888"/>')
    middle = left + width / 2
    parts.append(f'<text x="{middle:g}" y="{HEIGHT - 12}" text-anchor="middle">{escape(across.label)}</text>')
    turned = f"translate(16 {top + height / 2:g}) rotate(-90)"
    parts.append(f'<text transform="{turned}" text-anchor="middle">{escape(up.label)}</text>')
    return parts


def _curve(curve: Curve, colour: str, across: Axis, up: Axis) -> list[str]:
    parts = []
    for points, style in ((curve.line, ""), (curve.dashed, ' stroke-dasharray="5 4"')):
        if points:
            path = " ".join(f"{_x(across, x)},{_y(up, y)}" for x, y in points)
            parts.append(
                f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="1.6"{style}/>'
            )
    for x, y in curve.dots:
        centre = f'cx="{_x(across, x)}" cy="{_y(up, y)}"'
        parts.append(f'<circle {centre} r="3.4" fill="white" stroke="{colour}" stroke-width="1.6"/>')
    return parts


def _legend(curves: Sequence[Curve], notes: Sequence[str]) -> list[str]:
    parts = []
    x, y = WIDTH - RIGHT + 14, TOP + 10
    for number, curve in enumerate(curves):
        colour = COLOURS[number % len(COLOURS)]
        parts.append(f'<path d="M{x} {y}h18" stroke="{colour}" stroke-width="2"/>')
        parts.append(f'<text x="{x + 24}" y="{y + 4}">{escape(curve.label)}</text>')
        y += 18
    for note in notes:
        y += 18
        parts.append(f'<text x="{x}" y="{y}" fill="#555">{escape(note)}</text>')
    return parts
