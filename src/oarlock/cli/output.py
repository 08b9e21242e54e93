"""Prints responses in etcdctl's formats: simple, table, json, fields and protobuf.

`show` prints a response in the format that `--write-out` names. `show` can generate the `json`, `fields` and
`protobuf` formats from any response message. Each command renders the `simple` format itself, and also the
`table` format if the command supports it. Where the generated output would differ from etcdctl's, the command
renders that format itself.
"""

import base64
import json
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

import click

from oarlock.cli.failure import BAD_FEATURE, Failure
from oarlock.cli.quoting import in_hex, quoted
from oarlock.host.escaping import one_line, printable_json

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from oarlock.rpc.etcd_pb import kv_pb2

Text = str | bytes | Callable[[], str | bytes]
"""The output in one format, or a function that renders it."""

UNITS = ("B", "kB", "MB", "GB", "TB", "PB", "EB")


def show(options: dict[str, Any], message: Message, simple: Text, **others: Text | None) -> None:
    """Print a response.

    Args:
        options: The command's options, of which `write_out` is used.
        simple: The simple format.
        others: Maps format names to output that replaces the generated output. None marks a format as
            unsupported.
    """
    forms: dict[str, Text | None] = {
        "json": lambda: json_line(as_json(message)),
        "fields": lambda: lines(as_fields(message)),
        "protobuf": message.SerializeToString,
        **others,
    }
    show_as(options, simple=simple, **forms)


def show_as(options: dict[str, Any], **forms: Text | None) -> None:
    """Print in the chosen format. The default is `table` on a terminal, and `simple` otherwise."""
    write_out = options["write_out"] or ("table" if sys.stdout.isatty() else "simple")
    form = forms.get(write_out)
    if form is None:
        raise Failure(f"{write_out} not supported as output format", BAD_FEATURE)
    click.echo(form() if callable(form) else form, nl=False)


def lines(texts: Iterable[str]) -> str:
    return "".join(f"{text}\n" for text in texts)


def comma_rows(rows: Sequence[Sequence[str]]) -> str:
    return lines(one_line(", ".join(row)) for row in rows)


def pair_lines(pair: kv_pb2.KeyValue, options: dict[str, Any], value_only: bool = False) -> bytes:
    """Render a key-value pair in the simple format."""
    key, value = (in_hex(pair.key), in_hex(pair.value)) if options["hex"] else (pair.key, pair.value)
    return value + b"\n" if value_only else key_line(key) + value + b"\n"


def key_line(key: bytes) -> bytes:
    """Render a key as one line. On a terminal, newlines in the key are escaped."""
    return (key.replace(b"\n", b"\\n") if b"\n" in key and sys.stdout.isatty() else key) + b"\n"


def json_line(value: Any) -> str:
    return printable_json(json.dumps(value, separators=(",", ":"), ensure_ascii=False)) + "\n"


def as_json(message: Message) -> dict[str, Any]:
    """Convert a protobuf message to the JSON data that Go's `encoding/json` would produce.

    Fields keep their .proto names, bytes are base64-encoded, and fields with zero values are omitted.
    """
    value: dict[str, Any] = {}
    for field, item in message.ListFields():
        plain = _plain(item)
        if field.containing_oneof is None:
            value[field.name] = plain
        else:
            value[field.containing_oneof.name.capitalize()] = {field.name: plain}
    return value


def _plain(item: Any) -> Any:
    if isinstance(item, bytes):
        return base64.b64encode(item).decode()
    if isinstance(item, str | int):
        return item
    return as_json(item) if hasattr(item, "ListFields") else [_plain(one) for one in item]


def as_fields(message: Message, prefix: str = "") -> Iterator[str]:
    """Yield one line for each field, including zero values, with the field names of etcd's Go structs."""
    for field in message.DESCRIPTOR.fields:
        item = getattr(message, field.name)
        if field.name == "error" or (field.containing_oneof is not None and not message.HasField(field.name)):
            continue
        if field.name == "header":
            yield from header_fields(item)
        elif field.name == "prev_kv":
            yield from as_fields(item, "Prev") if message.HasField("prev_kv") else ()
        elif hasattr(item, "ListFields"):
            yield from as_fields(item, prefix)
        elif isinstance(item, str | bytes | int):
            yield f'"{prefix}{_go_name(field.name)}" : {_go_value(item)}'
        else:
            for one in item:
                if hasattr(one, "ListFields"):
                    yield from as_fields(one, "Prev" if field.name == "prev_kvs" else prefix)
                else:
                    yield f'"{_go_name(field.name).removesuffix("s")}" : {_go_value(one)}'


def header_fields(header: Any) -> list[str]:
    return [
        f'"ClusterID" : {header.cluster_id}',
        f'"MemberID" : {header.member_id}',
        f'"Revision" : {header.revision}',
        f'"RaftTerm" : {header.raft_term}',
    ]


def _go_name(name: str) -> str:
    return "".join(part[:1].upper() + part[1:] for part in name.split("_"))


def _go_value(item: str | bytes | int) -> str:
    if isinstance(item, bool):
        return "true" if item else "false"
    return str(item) if isinstance(item, int) else quoted(item if isinstance(item, bytes) else item.encode())


def table(heading: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    """Render an ASCII table with centred headings and right-aligned cells."""
    rows = [[one_line(cell) for cell in row] for row in rows]
    widths = [max(map(len, column)) for column in zip(heading, *rows, strict=True)]
    rule = "+".join(["", *("-" * (width + 2) for width in widths), ""]) + "\n"
    lines = [[f"{text.upper():^{width}}" for text, width in zip(heading, widths, strict=True)]]
    lines += [[text.rjust(width) for text, width in zip(row, widths, strict=True)] for row in rows]
    body = [f"| {' | '.join(line)} |\n" for line in lines]
    return "".join([rule, body[0], rule, *body[1:], rule if rows else ""])


def human_bytes(size: int) -> str:
    """Format a size in decimal units, such as 25 kB. Numbers below ten get one decimal place."""
    amount, unit = float(size), 0
    while amount >= 999.5 and unit < len(UNITS) - 1:
        amount, unit = amount / 1000, unit + 1
    return f"{amount:.1f} {UNITS[unit]}" if unit and amount < 9.95 else f"{amount:.0f} {UNITS[unit]}"
