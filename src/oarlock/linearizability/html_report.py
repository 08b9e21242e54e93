"""An HTML page with diagrams that show why a history is not linearizable.

The page is one file without scripts, fonts or network access.
"""

from oarlock.linearizability.checker import Partition, Result, Verdict, describe
from oarlock.linearizability.timeline import escape, near_violation, picture, short

BROKEN_MAX = 5
"""Maximum number of violating partitions to draw."""
ROWS_MAX = 15
"""Maximum number of steps to list for a linearization."""
LISTED_MAX = 500
"""Maximum number of partitions to list."""

_STYLE = """
body { font: 15px/1.5 system-ui, sans-serif; margin: 2em auto; max-width: 72em; padding: 0 1em;
  color: #222; }
h1 { font-size: 1.5em; }
h2 { font-size: 1.2em; margin-top: 2em; }
.verdict { padding: .6em 1em; border-radius: 6px; }
.linearizable { background: #dff0e0; }
.violation { background: #fbdcd9; }
.undecided { background: #fdf0cf; }
.scroll { overflow-x: auto; border: 1px solid #ddd; border-radius: 6px; background: #fff; }
table { border-collapse: collapse; margin: 1em 0; }
td, th { text-align: left; padding: .2em .8em .2em 0; }
th { border-bottom: 1px solid #999; }
tr.no td { background: #fbdcd9; }
code { font: 13px ui-monospace, monospace; }
svg text { font: 11px ui-monospace, monospace; fill: #222; }
svg text.client { font-weight: bold; }
svg text.number { font: bold 9px sans-serif; fill: #fff; text-anchor: middle; }
svg .lane { stroke: #ddd; }
svg .dot { fill: #1b5e20; }
svg .order { fill: none; stroke: #1b5e20; opacity: .35; }
svg .placed rect { fill: #d9edda; stroke: #2e7d32; }
svg .waiting rect { fill: #eee; stroke: #888; }
svg .blocked rect { fill: #fbdcd9; stroke: #c62828; stroke-width: 2.5; }
svg .unanswered rect { stroke-dasharray: 5 3; }
"""

_LEGEND = """
<p>How to read this: each row is a client, and time runs to the right. A bar is an operation, from its call
to its answer; it took effect at one moment in between. Only the order of calls and answers is drawn, not
how long they took. The numbered dots are an attempt to choose these moments so that every answer is right.
<b>Green</b> bars are operations that have a place in this order. The <b>red</b> bar is the operation that
has to come next, because it was answered first, but its answer is wrong at every remaining moment.
<b>Grey</b> bars have no place yet either. A <b>dashed</b> bar was never answered: it may have taken effect
at any time after its call, or never. Point at a bar to see its details.</p>
"""


def render_page(result: Result, title: str = "History") -> str:
    """Render the verdict as an HTML document."""
    broken = [part for part in result.partitions if part.verdict is Verdict.VIOLATION]
    body = [f"<h1>{escape(title)}</h1>", _headline(result)]
    body += [_broken(partition) for partition in broken[:BROKEN_MAX]]
    if len(broken) > BROKEN_MAX:
        body.append(f"<p>{len(broken) - BROKEN_MAX} more keys are broken; they are listed below.</p>")
    body.append(_list(result))
    return (
        '<!DOCTYPE html>\n<html lang="en"><head><meta charset="utf-8">'
        f"<title>{escape(title)}</title><style>{_STYLE}</style></head>\n<body>\n"
        + "\n".join(body)
        + "\n</body></html>\n"
    )


def _headline(result: Result) -> str:
    words = {
        Verdict.LINEARIZABLE: "Linearizable: some order of the operations explains every answer.",
        Verdict.VIOLATION: "Not linearizable: no order of the operations explains the answers.",
        Verdict.UNDECIDED: "Undecided: the limit of time or memory was reached. This is not a pass.",
    }
    return (
        f'<p class="verdict {result.verdict.value}"><b>{words[result.verdict]}</b><br>'
        f"{result.operations:,} operations, model {escape(result.model)}, {result.steps:,} steps.</p>"
    )


def _broken(partition: Partition) -> str:
    name = "all keys together" if partition.key is None else f"key {partition.key}"
    parts = [f"<h2>Where it breaks: {escape(name)}</h2>"]
    parts += _contradiction(partition) if partition.conflict else _dead_end(partition)
    return "\n".join(parts)


def _contradiction(partition: Partition) -> list[str]:
    reported = "".join(f"<li><code>{escape(describe(one))}</code></li>" for one in partition.operations)
    return [
        f"<p>These operations contradict each other: {escape(partition.conflict)}.</p><ul>{reported}</ul>",
        f'<div class="scroll">{picture(partition)}</div>',
        "<p>Each row is a client, time runs to the right, and a bar is an operation from call to answer.</p>",
    ]


def _dead_end(partition: Partition) -> list[str]:
    blocked = partition.operations[partition.blocked or 0]
    states = [end.states[-1] if end.states else "the initial state" for end in partition.dead_ends]
    reached = "".join(f"<li><code>{escape(state)}</code></li>" for state in states)
    hidden = len(partition.operations) - len(near_violation(partition))
    return [
        f"<p>At most {len(partition.order):,} of {len(partition.operations):,} operations can be put in an "
        f"order that explains their answers. Then this operation has to come next:</p>"
        f"<p><code>{escape(describe(blocked))}</code></p><p>But it cannot have this answer in "
        f"{'the state' if len(states) == 1 else 'any of the states'} reached:</p><ul>{reached}</ul>",
        f'<div class="scroll">{picture(partition)}</div>',
        _LEGEND,
        f"<p>{hidden:,} operations far from the break are not drawn.</p>" if hidden else "",
        _steps(partition),
    ]


def _steps(partition: Partition) -> str:
    """Render the end of a partial linearization as a table, followed by the offending operation."""
    order = partition.dead_ends[0]
    first = max(len(order.order) - ROWS_MAX, 0)
    rows = []
    if first:
        rows.append(f"<tr><td colspan=4>… {first:,} before</td></tr>")
    for number in range(first, len(order.order)):
        operation = partition.operations[order.order[number]]
        rows.append(_row(str(number + 1), str(operation.client), short(operation), order.states[number]))
    blocked = partition.operations[partition.blocked or 0]
    rows.append(_row("✗", str(blocked.client), short(blocked), "impossible", "no"))
    return (
        "<table><tr><th>#</th><th>client</th><th>operation</th><th>state after it</th></tr>"
        + "".join(rows)
        + "</table>"
    )


def _row(number: str, client: str, operation: str, state: str, kind: str = "") -> str:
    cells = "".join(f"<td><code>{escape(text)}</code></td>" for text in (number, client, operation, state))
    return f'<tr class="{kind}">{cells}</tr>'


def _list(result: Result) -> str:
    rows = [
        f'<tr class="{"no" * (part.verdict is Verdict.VIOLATION)}"><td>{escape(part.key or "all")}</td>'
        f"<td>{part.verdict.value}</td><td>{len(part.operations):,}</td>"
        f"<td>{part.steps:,}</td></tr>"
        for part in result.partitions[:LISTED_MAX]
    ]
    more = len(result.partitions) - len(rows)
    return (
        "<h2>All keys</h2><table><tr><th>key</th><th>verdict</th><th>operations</th><th>steps</th></tr>"
        + "".join(rows)
        + f"</table>{f'<p>… and {more:,} more.</p>' if more else ''}"
    )
