"""Reads the file given by ``--config-file``: TOML with flags as keys, or etcd's YAML or JSON.

The result maps flags to values, and is validated like the command line. etcd's file groups the certificates
in sections and writes durations as numbers of nanoseconds.
"""

import re
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from oarlock.errors import UsageError
from oarlock.host.text_files import read_text
from oarlock.server import config_keys, flag_table, unsupported_flags, value_parsers

if TYPE_CHECKING:
    from yaml import Node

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


@dataclass
class ConfigFile:
    """The content of a configuration file."""

    values: dict[str, str] = field(default_factory=dict)
    """The value of each flag, as on the command line."""
    problems: list[str] = field(default_factory=list)
    """A line for each key that is refused."""
    ignored: list[str] = field(default_factory=list)
    """A warning for each key that sets no flag."""


def read_config_file(name: str) -> ConfigFile:
    """Read the settings in a file.

    Raises:
        UsageError: The file cannot be read, or has a syntax error.
    """
    try:
        content = read_text(name)
    except UsageError as error:
        raise UsageError(f"--config-file {error}") from None
    try:
        found = _parse(content, Path(name).suffix)
    except RecursionError:
        raise UsageError(f"--config-file {name}: lists or sections are nested too deeply") from None
    except ValueError as error:
        raise UsageError(f"--config-file {name}: {error}") from None
    return ConfigFile(
        found.values,
        [f"--config-file {name}: {problem}" for problem in found.problems],
        [f"--config-file {name}: {warning}" for warning in found.ignored],
    )


def _parse(content: str, suffix: str) -> ConfigFile:
    """Parse a config file as TOML or YAML.

    The suffix .toml, .yaml or .yml selects the format. With any other suffix, the format is detected from the
    content.

    Raises:
        ValueError: The content is neither TOML nor YAML.
    """
    import tomllib  # imported lazily: slow, and most members have no config file

    from oarlock.server.yaml_settings import NotYaml, read_yaml

    wrong = None
    if suffix not in {".yaml", ".yml"}:
        try:
            table = tomllib.loads(content)
        except ValueError as error:
            wrong = f"not TOML: {error}"
            if suffix == ".toml":
                raise ValueError(wrong) from None
        else:
            return _read_toml(table)
    try:
        nodes = read_yaml(content)
    except ValueError as error:
        is_toml = wrong and isinstance(error, NotYaml) and not re.search(r"(?m)^[\w-]+:\s|\A\s*{", content)
        raise ValueError(wrong if is_toml and suffix != ".json" else str(error)) from None
    if wrong and any("=" in key for key in nodes):  # a line of TOML with a colon is valid YAML, too
        raise ValueError(wrong)
    found = ConfigFile()
    _read_section(found, "", nodes)
    return found


def _read_toml(table: dict[str, Any]) -> ConfigFile:
    """Read Oarlock's own format, in which an unknown key is a mistake."""
    found = ConfigFile()
    for key, value in table.items():
        if (flag := config_keys.flag_of("", key)) is None:
            found.problems.append(f"unknown setting {key!r}")
            continue
        try:
            found.values[flag] = _from_toml(key, value)
        except ValueError as error:
            found.problems.append(str(error))
    return found


def _read_section(found: ConfigFile, section: str, nodes: dict[str, Node]) -> None:
    """Add the settings of a section of etcd's file. `section` is "" for the top level."""
    from oarlock.server.yaml_settings import entries

    for written, node in nodes.items():
        key = written.lower()  # etcd ignores the case of keys
        try:
            if not section and key in config_keys.SECTIONS:
                _read_section(found, key, entries(node))
            elif (flag := config_keys.flag_of(section, key)) is None:
                found.ignored.append(config_keys.why_ignored(section, key))
            else:
                text = _from_yaml(unsupported_flags.RENAMED.get(flag, flag), node)
                if text and found.values.setdefault(flag, text) != text:
                    raise ValueError(f"--{flag} is already set to {found.values[flag]!r}")
        except ValueError as error:
            found.problems.append(f"{config_keys.label(section, written)}: {error}")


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
        # YAML's typed value would give another path. A member whose data is there must not start without it.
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
