"""Draws the timeline of a linearizability violation.

The picture shows the clients' timelines and the longest partial linearization. Each operation is a bar from
its call to its return. Numbered dots, joined by a line, mark the linearization points.

Time runs to the right, but not to scale. Consecutive calls and returns are drawn at equal distances, so that
short operations stay visible.
"""

import html
import re
from collections.abc import Sequence
from typing import Any

import msgspec

from oarlock.linearizability.checker import Partition, describe
from oarlock.linearizability.history import Operation

BEFORE = 14
"""How many of the last operations in the partial linearization to draw."""
AFTER = 8
"""How many of the operations that could not be linearized to draw."""
STEP_MIN, STEP_MAX, WIDTH = 44, 160, 1_000
"""Minimum and maximum distance between two events.

The distance is chosen so that the diagram fills `WIDTH`, if these bounds allow it.
"""
ROW = 40
BAR = 26
LEFT = 96
TOP = 12
_LETTER = 6.4
"""Widths and heights are in pixels."""
_CONTROL = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\udfff\ufffe\uffff]")


def picture(partition: Partition) -> str:
    """Draw a partition as an SVG element."""
    shown = near_violation(partition)
    operations = partition.operations
    times = _steps([operations[index] for index in shown])
    steps = max(end for _, end in times) + 1
    step = min(max(WIDTH // steps, STEP_MIN), STEP_MAX)
    width = LEFT + step * steps
    rows, names = _rows([operations[index] for index in shown], times)
    bars = dict(zip(shown, zip(times, rows, strict=True), strict=True))
    height = TOP * 2 + ROW * len(names)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" role="img" '
        f'aria-label="Timelines of the clients">'
    ]
    for row, name in enumerate(names):
        y = TOP + ROW * row + ROW // 2
        parts.append(f'<line class="lane" x1="{LEFT}" x2="{width}" y1="{y}" y2="{y}"/>')
        parts.append(f'<text class="client" x="8" y="{y + 4}">{escape(_cut(name, 13))}</text>')
    for index, ((start, end), row) in bars.items():
        parts.append(_bar(operations[index], _kind(partition, index), (start * step, end * step), row))
    parts += _dots(partition, bars, step)
    parts.append("</svg>")
    return "\n".join(parts)


def near_violation(partition: Partition) -> list[int]:
    """Select the operations around a violation, sorted by call time."""
    placed = set(partition.order)
    chosen = set(partition.order[-BEFORE:])
    waiting = [index for index in range(len(partition.operations)) if index not in placed]
    if partition.blocked is not None:
        chosen.add(partition.blocked)
        limit = partition.operations[partition.blocked].returned
        waiting = [
            index for index in waiting if limit is not None and partition.operations[index].called <= limit
        ]
    chosen.update(waiting[-AFTER:] if partition.blocked is not None else waiting[:AFTER])
    return sorted(chosen)


def _steps(operations: Sequence[Operation]) -> list[tuple[int, int]]:
    """Return the positions of each call and return among all events shown."""
    events = []
    for number, operation in enumerate(operations):
        events.append((operation.called, 0, number))
        if operation.returned is not None:
            events.append((operation.returned, 1, number))
    events.sort()
    starts: dict[int, int] = {}
    ends: dict[int, int] = {}
    for at, (_, is_return, number) in enumerate(events):
        (ends if is_return else starts)[number] = at
    return [(starts[number], ends.get(number, len(events))) for number in range(len(operations))]


def _rows(operations: Sequence[Operation], times: list[tuple[int, int]]) -> tuple[list[int], list[str]]:
    """Return the row of each operation, and the client of each row.

    A client gets another row if it sent more requests after an operation that got no response.
    """
    clients = sorted({str(operation.client): None for operation in operations}, key=_by_number)
    rows_of: dict[str, list[int]] = {client: [] for client in clients}
    place: list[tuple[str, int]] = []
    for operation, (start, end) in zip(operations, times, strict=True):
        ends = rows_of[str(operation.client)]
        free = next((row for row, busy in enumerate(ends) if busy < start), len(ends))
        if free == len(ends):
            ends.append(end)
        ends[free] = end
        place.append((str(operation.client), free))
    names: list[str] = []
    first: dict[str, int] = {}
    for client in clients:
        first[client] = len(names)
        names += [client] + [""] * (len(rows_of[client]) - 1)
    return [first[client] + row for client, row in place], names


def _by_number(name: str) -> tuple[str, int, str]:
    """Sort key that puts c2 before c10."""
    head = name.rstrip("0123456789")
    digits = name[len(head) :]
    return (head, int(digits or 0) if len(digits) < 20 else 0, name)


def _kind(partition: Partition, index: int) -> str:
    if index == partition.blocked or partition.conflict:
        return "blocked"
    return "placed" if index in partition.order else "waiting"


def _bar(operation: Operation, kind: str, span: tuple[int, int], row: int) -> str:
    x, width = LEFT + span[0], span[1] - span[0]
    y = TOP + ROW * row + (ROW - BAR) // 2
    unanswered = " unanswered" if operation.returned is None else ""
    label = _cut(short(operation), int((width - 8) / _LETTER))
    return (
        f'<g class="{kind}{unanswered}"><title>{escape(describe(operation))}</title>'
        f'<rect x="{x}" y="{y}" width="{width}" height="{BAR}" rx="4"/>'
        f'<text x="{x + 5}" y="{y + 11}">{escape(label)}</text></g>'
    )


def _dots(partition: Partition, bars: dict[int, tuple[tuple[int, int], int]], step: int) -> list[str]:
    """Draw each linearization point after its operation's call, and after all preceding points."""
    serial = {index: number for number, index in enumerate(partition.order, 1)}
    shown = [index for index in partition.order if index in bars]
    gaps: dict[int, list[int]] = {}
    latest = 0
    for index in shown:
        latest = max(latest, bars[index][0][0])
        gaps.setdefault(latest, []).append(index)
    points = []
    for gap, indices in gaps.items():
        for number, index in enumerate(indices, 1):
            x = LEFT + step * (gap + number / (len(indices) + 1))
            points.append((x, TOP + ROW * bars[index][1] + ROW // 2 + 6, serial[index]))
    if not points:
        return []
    line = " ".join(f"{x:.0f},{y}" for x, y, _ in points)
    parts = [f'<polyline class="order" points="{line}"/>']
    for x, y, number in points:
        width = max(14, 6 * len(str(number)) + 4)  # long numbers get a wider dot
        parts.append(
            f'<rect class="dot" x="{x - width / 2:.0f}" y="{y - 7}" width="{width}" height="14" rx="7"/>'
        )
        parts.append(f'<text class="number" x="{x:.0f}" y="{y + 3}">{number}</text>')
    return parts


def escape(text: str) -> str:
    """Escape text for HTML, and replace control characters, which no document may contain."""
    return html.escape(_CONTROL.sub("\N{REPLACEMENT CHARACTER}", text))


def short(operation: Operation) -> str:
    """Abbreviate an operation and its response, writing revisions as @n."""
    asked = " ".join([operation.op, *map(_plain, operation.args)])
    if operation.returned is None:
        return f"{asked} → ?"
    return asked if operation.result is None and operation.args else f"{asked} → {_answer(operation.result)}"


def _answer(result: Any) -> str:
    if not isinstance(result, dict):
        return _plain(result)
    words = []
    if "deleted" in result:
        words.append(f"{result['deleted']} deleted")
    if "succeeded" in result:
        words.append("done" if result["succeeded"] else "refused")
    if "kv" in result:
        kv = result["kv"]
        words.append(
            f"{_plain(kv.get('value'))} @{kv.get('mod_revision')}" if isinstance(kv, dict) else "none"
        )
    if "revision" in result:
        words.append(f"(at @{result['revision']})" if words else f"@{result['revision']}")
    return " ".join(words) or _plain(result)


def _plain(value: Any) -> str:
    if isinstance(value, str):
        return value
    try:
        return msgspec.json.encode(value).decode()
    except TypeError, msgspec.MsgspecError:
        return repr(value)


def _cut(text: str, length: int) -> str:
    return text if len(text) <= length else text[: max(length - 1, 0)] + "…"
