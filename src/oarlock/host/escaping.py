"""Escapes untrusted text, so that it cannot control a terminal or forge a log line or table row."""

from __future__ import annotations

import re

_FOR_TERMINALS = re.compile(rb"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]|\r(?!\n)|\xc2[\x80-\x9f]")
"""Control characters in UTF-8, except tabs and line ends."""


def one_line(text: str) -> str:
    r"""Return the text with escapes, such as ``\n`` and ``\x1b``, for all unprintable characters."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else repr(each)[1:-1] for each in text)


def for_terminal(data: bytes) -> bytes:
    """Return the data with escapes for the control characters that a terminal would interpret."""
    return _FOR_TERMINALS.sub(lambda found: one_line(found[0].decode()).encode(), data)
