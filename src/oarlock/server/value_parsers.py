"""Parsers for flag values.

A parser takes the flag name (for error messages) and the given text. Each parser returns the value, or raises
a `UsageError` that names the flag.
"""

import math
import re
from collections.abc import Callable
from typing import Any
from urllib.parse import urlsplit

import msgspec

from oarlock.errors import UsageError
from oarlock.host.redaction import without_secrets
from oarlock.host.unix_sockets import socket_path
from oarlock.raft.membership import MEMBERS_MAX
from oarlock.server.flag_syntax import parse_duration
from oarlock.tls.ciphers import for_openssl

Parser = Callable[[str, str], Any]

_PERIOD_MIN = 1.0
_PROGRESS_INTERVAL_MIN = 0.1
"""The minimum interval between watch progress notifications, in seconds, as in etcd.

Shorter intervals are raised to this minimum.
"""
_QUOTA_DEFAULT = 2 * 1024**3
_QUOTA_UNLIMITED = 2**63 - 1
_STREAMS_DEFAULT, _STREAMS_MAX = 16384, 65536
"""The default and maximum of --max-concurrent-streams. An idle stream takes 1 to 4 KiB."""
_LOG_LEVELS = {
    **{"debug": "DEBUG", "info": "INFO", "warn": "WARNING", "error": "ERROR"},
    **dict.fromkeys(("dpanic", "panic", "fatal"), "CRITICAL"),
}


class Address(msgspec.Struct, frozen=True):
    """A URL that was given as the value of a flag, with its host and port.

    For a Unix socket, the host is its absolute path.
    """

    url: str
    host: str
    port: int

    @property
    def tls(self) -> bool:
        return self.url.startswith(("https:", "unixs:"))

    @property
    def path(self) -> str:
        """The absolute path of a Unix socket; "" for other addresses."""
        return self.host if self.host.startswith("/") else ""


def text(flag: str, given: str) -> str:
    return given


def member_name(flag: str, given: str) -> str:
    if "=" in given or "," in given:  # they separate the members in --initial-cluster
        raise UsageError(f"--{flag}: {given!r} is not a valid name: it must not contain = or ,")
    return given


def one_of(*allowed: str) -> Parser:
    """Return a parser that accepts only the given choices.

    An empty string is accepted only if it is among the choices.
    """

    def parse(flag: str, given: str) -> str:
        if given not in allowed:
            raise UsageError(f"--{flag}: must be {' or '.join(filter(None, allowed))}, not {given!r}")
        return given

    return parse


def whole_number(low: int = 0, high: int = 0, unit: str = "") -> Parser:
    """Return a parser for a whole number. If `high` is not given, the parser accepts up to 18 digits."""

    def parse(flag: str, given: str) -> int:
        if re.fullmatch("[0-9]{1,18}", given) and low <= int(given) <= (high or math.inf):
            return int(given)
        limits = f" from {low} to {high}" if high else ""
        raise UsageError(f"--{flag}: must be a whole number{unit}{limits}, not {given!r}")

    return parse


def milliseconds(low: int, high: int) -> Parser:
    """A parser that reads a whole number of milliseconds, and returns the duration in seconds."""
    parse = whole_number(low, high, " of milliseconds")
    return lambda flag, given: parse(flag, given) / 1000


def optional(parse: Parser) -> Parser:
    """A parser that returns None for an empty string."""
    return lambda flag, given: parse(flag, given) if given else None


def period(flag: str, given: str) -> float:
    """Parse the interval of a task that is too expensive to run more than once a second; 0 means never."""
    seconds = parse_duration(flag, given)
    if 0 < seconds < _PERIOD_MIN:
        raise UsageError(f"--{flag}: must be at least {_PERIOD_MIN:g}s, or 0")
    return seconds


def progress_interval(flag: str, given: str) -> float:
    seconds = parse_duration(flag, given)
    return seconds and max(seconds, _PROGRESS_INTERVAL_MIN)


def duration_or_never(flag: str, given: str) -> float:
    """Parse a duration; 0 means infinite."""
    return parse_duration(flag, given) or math.inf


def quota(flag: str, given: str) -> int:
    """Parse a quota in bytes as etcd does: 0 selects the default, and a negative number means no limit."""
    if not re.fullmatch("-?[0-9]{1,18}", given):
        raise UsageError(f"--{flag}: must be a whole number of bytes, not {given!r}")
    return (int(given) or _QUOTA_DEFAULT) if int(given) >= 0 else _QUOTA_UNLIMITED


def streams(flag: str, given: str) -> int:
    """Parse the value of --max-concurrent-streams, and cap it at the supported maximum."""
    return min(whole_number()(flag, given) or _STREAMS_DEFAULT, _STREAMS_MAX)


def log_level(flag: str, given: str) -> str:
    """Map an etcd log level to a Python one."""
    if given.lower() not in _LOG_LEVELS:
        raise UsageError(f"--{flag}: must be one of {', '.join(_LOG_LEVELS)}, not {given!r}")
    return _LOG_LEVELS[given.lower()]


def token_kind(flag: str, given: str) -> str:
    if given.partition(",")[0] not in {"simple", "jwt"}:
        raise UsageError(f"--{flag}: must be simple, or jwt with its options, not {given!r}")
    return given


def items(flag: str, given: str) -> tuple[str, ...]:
    """Split a comma-separated list."""
    return tuple(part.strip() for part in given.split(",") if part.strip())


def ciphers(flag: str, given: str) -> tuple[str, ...]:
    names = items(flag, given)
    try:
        for_openssl(names)
    except UsageError as error:
        raise UsageError(f"--{flag}: {error}") from None
    return names


def urls(flag: str, given: str) -> tuple[Address, ...]:
    return tuple(parse_url(flag, url) for url in items(flag, given))


def client_urls(flag: str, given: str) -> tuple[Address, ...]:
    """Parse a list of URLs, which may also name Unix sockets: unix:///path, or unixs:///path with TLS."""
    return tuple(
        Address(url, path, 0) if (path := socket_path(url)) else parse_url(flag, url)
        for url in items(flag, given)
    )


def at_least_one(parse: Parser) -> Parser:
    """A parser that rejects an empty list of URLs."""

    def parse_some(flag: str, given: str) -> Any:
        found = parse(flag, given)
        if not found:
            raise UsageError(f"--{flag}: at least one URL is needed")
        return found

    return parse_some


def members(flag: str, given: str) -> tuple[tuple[str, str], ...]:
    """Parse ``name=url,name=url``. A member name may appear several times, with different URLs."""
    pairs = []
    for part in items(flag, given):
        name, _, url = part.partition("=")
        if not url:
            raise UsageError(f"--{flag}: {without_secrets(part)!r} is not NAME=URL")
        pairs.append((name, parse_url(flag, url).url))
    if (count := len(dict(pairs))) > MEMBERS_MAX:
        raise UsageError(f"--{flag}: has {count} members, but a cluster can have at most {MEMBERS_MAX}")
    return tuple(pairs)


def parse_url(flag: str, url: str) -> Address:
    """Parse ``http://host:port`` or ``https://host:port``."""
    shown = without_secrets(url)
    if "@" in url:  # This comes first, because the parser's message may quote part of a password.
        raise UsageError(f"--{flag}: cannot parse URL {shown!r}: it must be http://HOST:PORT")
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
        (host or "").encode("idna")  # fails for an invalid host name
    except ValueError as error:
        raise UsageError(f"--{flag}: cannot parse URL {shown!r}: {without_secrets(str(error))}") from None
    if parts.scheme not in {"http", "https"} or not host or port is None:
        raise UsageError(f"--{flag}: cannot parse URL {shown!r}: it must be http://HOST:PORT")
    if parts.path not in {"", "/"} or parts.query or parts.fragment:
        raise UsageError(f"--{flag}: URL {shown!r} must not have anything after the port")
    return Address(url.rstrip("/"), host, port)
