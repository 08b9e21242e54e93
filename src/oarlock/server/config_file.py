"""Reads the file given by ``--config-file``: TOML with flags as keys, or etcd's YAML or JSON.

The result maps flags to values, and is validated like the command line. etcd's file groups the certificates
in sections and writes durations as numbers of nanoseconds.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from oarlock.errors import UsageError
from oarlock.host import read_text
from oarlock.host.text_files import odd_character
from oarlock.server import flag_table, unsupported_flags, value_parsers

if TYPE_CHECKING:
    from yaml import Node

_SECTIONS = {
    "client-transport-security": {
        "allowed-cn": "client-cert-allowed-cn",
        "allowed-hostname": "client-cert-allowed-hostname",
    },
    "peer-transport-security": {
        "client-cert-file": "peer-client-cert-file",
        "client-key-file": "peer-client-key-file",
        "allowed-cn": "peer-cert-allowed-cn",
        "allowed-hostname": "peer-cert-allowed-hostname",
        "skip-client-san-verification": "peer-skip-client-san-verification",
    },
    "socket-options": {"reuse-port": "socket-reuse-port", "reuse-address": "socket-reuse-address"},
}
"""For each section of etcd's config file, the keys whose flag names are irregular."""
_PREFIXES = {"peer-transport-security": "peer-"}
_RENAMED = {"experimental-snapshot-catch-up-entries": "experimental-snapshot-catchup-entries"}
_DURATIONS = frozenset(
    option.flag
    for option in flag_table.SUPPORTED
    if option.parse
    in (value_parsers.period, value_parsers.duration_or_never, value_parsers.progress_interval)
)
_NUMBERS = frozenset(
    option.flag for option in flag_table.SUPPORTED if option.default.isdigit() or option.metavar == "N"
)
_DIRECTORIES = {"data-dir": "{}", "name": "{}.oarlock"}
"""Maps each flag that determines the data directory to a template for the path."""


def read_config_file(name: str) -> dict[str, str]:
    """Read the settings in a file, and return each flag's value as a string.

    Raises:
        UsageError: The file cannot be read, or contains an unknown setting.
    """
    try:
        content = read_text(name)
    except UsageError as error:
        raise UsageError(f"--config-file {error}") from None
    try:
        return _parse(content, Path(name).suffix)
    except RecursionError:
        raise UsageError(f"--config-file {name}: lists or sections are nested too deeply") from None
    except ValueError as error:
        raise UsageError(f"--config-file {name}: {error}{_hint(content, str(error))}") from None


def _hint(content: str, complaint: str) -> str:
    """Return a hint about an invisible character that may have caused a parse error."""
    for number, line in enumerate(content.split("\n"), 1):
        if (odd := odd_character(line.partition("#")[0])) and odd not in complaint:
            return f"; line {number} has {odd}: replace it"
    return ""


def _parse(content: str, suffix: str) -> dict[str, str]:
    """Parse a config file as TOML or YAML.

    The suffix .toml, .yaml or .yml selects the format. With any other suffix, the format is detected from the
    content.

    Raises:
        ValueError: The content is neither TOML nor YAML, or a setting is invalid.
    """
    import tomllib  # imported lazily: slow, and most members have no config file

    from oarlock.server.yaml_settings import read_yaml

    wrong = None
    if suffix not in {".yaml", ".yml"}:
        try:
            table = tomllib.loads(content)
        except ValueError as error:
            wrong = f"not TOML: {error}"
            if suffix == ".toml":
                raise ValueError(wrong) from None
        else:
            return {_flag(key, key): _from_toml(key, value) for key, value in table.items()}
    try:
        nodes = read_yaml(content)
    except ValueError as error:
        is_toml = (
            wrong and str(error).startswith("not YAML") and not re.search(r"(?m)^[\w-]+:\s|\A\s*{", content)
        )
        raise ValueError(wrong if is_toml else str(error)) from None
    found: dict[str, str] = {}
    for key, flag, node in _flattened(nodes):
        try:
            text = _from_yaml(unsupported_flags.RENAMED.get(flag, flag), node)
        except ValueError as error:
            raise ValueError(f"{key}: {error}") from None
        if text and found.setdefault(flag, text) != text:
            raise ValueError(f"{key}: --{flag} is already set to {found[flag]!r}")
    return found


def _flattened(nodes: dict[str, Node]) -> Iterator[tuple[str, str, Node]]:
    """Yield the key, the flag and the value of each setting, including those in sections."""
    from oarlock.server.yaml_settings import entries

    for key, node in nodes.items():
        if key in _SECTIONS:
            for inner, setting in entries(node).items():
                flag = _SECTIONS[key].get(inner, f"{_PREFIXES.get(key, '')}{inner}")
                yield f"{key}: {inner}", _flag(f"{key}: {inner}", flag), setting
        else:
            yield key, _flag(key, key), node


def _flag(key: str, flag: str) -> str:
    flag = _RENAMED.get(flag, flag)
    if flag not in flag_table.KNOWN or flag == "config-file":
        raise ValueError(f"unknown setting {key!r}")
    return flag


def _from_toml(key: str, value: Any) -> str:
    """Convert a TOML value to its command-line form."""
    if isinstance(value, list) and all(isinstance(item, str) for item in value):
        value = ",".join(value)
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int | float) and key in _NUMBERS:
        if isinstance(value, float) and value < 1000:  # 100.000 may mean a hundred thousand
            return repr(value)
        return _whole(str(value))
    if isinstance(value, int | str) and "\0" not in str(value):
        return str(value)
    raise ValueError(f"{key}: expected a string, a number or a list of strings")


def _from_yaml(flag: str, node: Node) -> str:
    """Convert a YAML node to its command-line form."""
    from oarlock.server.yaml_settings import guessed, text_of

    text = text_of(node)
    if "\0" in text:
        raise ValueError("a NUL character is not allowed")
    if flag in flag_table.BOOLEANS:
        return guessed(node)
    if flag in _NUMBERS:
        return _whole(text)
    if flag in _DURATIONS and not getattr(node, "style", None) and _whole(text).isdigit():
        return f"{_whole(text)}ns"
    if flag in _DIRECTORIES and guessed(node) != text:
        # A member that used YAML's typed value for this path would otherwise start without its data.
        other = Path(_DIRECTORIES[flag].format(guessed(node)))
        if other.exists():
            raise ValueError(
                f"{text} can also mean {guessed(node)}, and the directory {other} exists: write the one "
                "that you mean in quotes"
            )
    return text


def _whole(text: str) -> str:
    """Normalize an integer such as 8.589934592e+09, 100_000 or 0x10. Other text is returned unchanged."""
    from decimal import Decimal

    with suppress(ValueError, ArithmeticError):
        number = Decimal(int(text, 0)) if text.startswith(("0x", "0o", "0b")) else Decimal(text)
        # 100.000 may mean a hundred thousand.
        if abs(number) < 2**64 and number == int(number) and not re.fullmatch(r"[0-9]+\.[0-9]{3}", text):
            return str(int(number))
    return text
