"""Parses command-line flags by the rules of Go's `flag` package, as etcd does.

``--flag value``, ``--flag=value``, ``-flag value`` and ``-flag=value`` are equivalent. A boolean flag takes a
value only in the form ``--flag=value``; a bare ``--flag`` means true. Parsing stops at ``--``, at ``-`` and
at the first argument that is not a flag. If a flag is repeated, the last value wins.
"""

import re
from collections.abc import Collection, Sequence
from difflib import get_close_matches

from oarlock.errors import UsageError

_TRUE = frozenset({"1", "t", "T", "true", "TRUE", "True"})
_FALSE = frozenset({"0", "f", "F", "false", "FALSE", "False"})

_UNITS = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_PART = re.compile(r"([0-9]+\.?[0-9]*|\.[0-9]+)(" + "|".join(sorted(_UNITS, key=len, reverse=True)) + ")")


def parse_duration(name: str, text: str) -> float:
    """Parse a non-negative duration in the syntax of Go's `time.ParseDuration`, like 1m30s or 0.5s.

    Returns:
        Seconds.

    Raises:
        UsageError: The text is not a duration.
    """
    if text == "0":
        return 0.0
    parts = _PART.findall(text)
    if not parts or "".join(number + unit for number, unit in parts) != text or len(text) > 40:
        raise UsageError(f"--{name}: {text!r} is not a duration; write it like 10m, 1m30s or 500ms")
    return sum(float(number) * _UNITS[unit] for number, unit in parts)


def parse_bool(name: str, text: str) -> bool:
    """Parse a boolean in the syntax of Go's `strconv.ParseBool`.

    Raises:
        UsageError: The text is not a boolean.
    """
    if text in _TRUE:
        return True
    if text in _FALSE:
        return False
    raise UsageError(f"--{name}: {text!r} is not a boolean; write true or false")


def parse_flags(
    arguments: Sequence[str], known: Collection[str], booleans: Collection[str]
) -> tuple[dict[str, str], list[str]]:
    """Parse the arguments, and return the flags' values (as strings) and the remaining arguments.

    Args:
        arguments: The arguments without the program's name.
        known: The names of all flags, without dashes.
        booleans: The flags that take no separate value.

    Raises:
        UsageError: A flag is unknown, malformed or lacks its value.
    """
    values: dict[str, str] = {}
    position = 0
    while position < len(arguments):
        argument = arguments[position]
        if len(argument) < 2 or not argument.startswith("-"):
            break
        position += 1
        if argument == "--":
            break
        name, equals, value = argument.removeprefix("-").removeprefix("-").partition("=")
        if not name or name.startswith("-"):
            raise UsageError(f"bad flag syntax: {argument}")
        if name not in known:
            meant = "".join(f"did you mean --{flag}? " for flag in get_close_matches(name, known, n=1))
            raise UsageError(f"unknown flag --{name}: {meant}See `oarlock serve --help`")
        if name in booleans:
            value = value if equals else "true"
        elif not equals:
            if position == len(arguments):
                raise UsageError(f"flag --{name} needs a value")
            value = arguments[position]
            position += 1
        values[name] = value
    return values, list(arguments[position:])
