"""Writes the keys of a TOML file, and changes some of them without touching the rest of its text."""

import json
import tomllib
from collections.abc import Iterator, Mapping
from typing import Any


def format_key(key: str, value: object) -> str:
    """Return the line for a key. Certificates keep their lines, so that the file is also a PEM file."""
    if key == "tls":
        return f'{key} = """\n{value}"""\n'
    return f"{key} = {json.dumps(value, ensure_ascii=False)}\n"


def with_keys(text: str, changes: Mapping[str, Any]) -> str:
    """Return valid TOML with new values for keys outside tables. None deletes a key.

    Keys that the text lacks are inserted where the first of the others is. Raises `ValueError`, and never
    returns a text with other values than those intended.
    """
    before = tomllib.loads(text)
    pending = {key for key in changes if key in before}
    new = [key for key in changes if key not in before]
    result = ""
    for statement, key in _statements(text):
        if key in pending:
            pending.remove(key)
            result += "".join(
                format_key(each, changes[each]) for each in (key, *new) if changes[each] is not None
            )
            new = []
        else:
            result += statement
    intended = {key: value for key, value in {**before, **changes}.items() if value is not None}
    if tomllib.loads(result) != intended:
        raise ValueError(f"cannot change {', '.join(changes)} in this layout")
    return result


def _statements(text: str) -> Iterator[tuple[str, str | None]]:
    """Split TOML into the shortest runs of lines that are valid alone. Yield each with its key, if any."""
    statement = ""
    for line in text.removesuffix("\n").split("\n"):
        statement += f"{line}\n"
        try:
            content = tomllib.loads(statement)
        except tomllib.TOMLDecodeError:
            continue
        yield statement, next(iter(content), None)
        statement = ""
