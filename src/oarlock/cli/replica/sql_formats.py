"""Renders the rows of `oarlock replica sql`, a batch at a time. Their texts are untrusted."""

import base64
import json
import math
import re
from collections.abc import Iterator, Sequence
from typing import Any

from msgspec.msgpack import Ext

from oarlock.host.escaping import for_terminal, one_line, printable_json
from oarlock.library.member.sql_file import Result

_WIDTH_MAX = 60
"""A longer cell is shown in full, but does not widen the other rows."""
_FORMULA = re.compile(r"\s*[=+\-@\uff1d\uff0b\uff0d\uff20]|['\t\r\n]")
"""How a text begins that a spreadsheet may evaluate. With the apostrophe, the escape can be undone."""
_LIKE_OTHER_VALUE = re.compile(r"NULL|x?'.*| .*|.* |")
_encode_json = json.JSONEncoder(ensure_ascii=False, allow_nan=False).encode


def render(results: Sequence[Result], form: str) -> Iterator[str]:
    """Yield the output in pieces. An empty line separates the results of several statements."""
    for place, result in enumerate(results):
        if place:
            yield "\n"
        yield from {"table": _table, "csv": _csv, "json": _json}[form](result)


def _literal(value: float | bytes) -> str:
    """Return a number or a blob as SQL has it."""
    if isinstance(value, bytes):
        return f"x'{value.hex()}'"
    return repr(value).replace("inf", "9e999")


def _table(result: Result) -> Iterator[str]:
    heading, count = [*map(_table_cell, result.columns)], 0
    widths = [*map(len, heading)]
    for rows in result.batches():
        count += len(rows)
        longest = (max(map(len, map(_table_cell, column))) for column in zip(*rows, strict=True))
        widths = [*map(max, widths, longest)]
    widths = [min(each, _WIDTH_MAX) for each in widths]

    def line(row: Sequence[Any]) -> str:
        cells = (
            (str.rjust if type(value) in (int, float) else str.ljust)(_table_cell(value), width)
            for value, width in zip(row, widths, strict=True)
        )
        return f"| {' | '.join(cells)} |\n"

    rule = "+".join(["", *("-" * (width + 2) for width in widths), "\n"])
    yield rule + line(result.columns) + rule
    for rows in result.batches():
        yield "".join(map(line, rows))
    yield f"{rule if count else ''}{count:,} row{'' if count == 1 else 's'}\n"


def _table_cell(value: Any) -> str:
    if isinstance(value, str):
        text = one_line(value.replace("\\", "\\\\"))
    elif isinstance(value, Ext):
        text = one_line(bytes(value.data).replace(b"\\", b"\\\\").decode(errors="backslashreplace"))
    else:
        return "NULL" if value is None else _literal(value)
    return f"'{text}'" if _LIKE_OTHER_VALUE.fullmatch(text) else text


def _csv(result: Result) -> Iterator[str]:
    yield _csv_lines([result.columns])
    yield from map(_csv_lines, result.batches())


def _csv_lines(rows: Sequence[Sequence[Any]]) -> str:
    # A file may end up on a terminal, too.
    return for_terminal("".join(f"{','.join(map(_csv_cell, row))}\n" for row in rows).encode()).decode()


def _csv_cell(value: Any) -> str:
    if isinstance(value, Ext):
        value = bytes(value.data).decode(errors="backslashreplace")
    if not isinstance(value, str):
        return "" if value is None else _literal(value)
    text = value.replace('"', '""')
    return f'"\'{text}"' if _FORMULA.match(text) else f'"{text}"'


def _json(result: Result) -> Iterator[str]:
    """Rows are arrays, because columns may have the same name."""
    yield printable_json(f'{{"columns": {_encode_json(result.columns)}, "rows": [')
    separator = "\n"
    for rows in result.batches():
        yield separator + printable_json(",\n".join(_encode_json([*map(_json_value, row)]) for row in rows))
        separator = ",\n"
    yield "\n]}\n"


def _json_value(value: Any) -> Any:
    if isinstance(value, bytes):
        return {"$base64": base64.b64encode(value).decode()}
    if isinstance(value, Ext):
        return {"$text_base64": base64.b64encode(value.data).decode()}
    return {"$float": str(value)} if isinstance(value, float) and not math.isfinite(value) else value
