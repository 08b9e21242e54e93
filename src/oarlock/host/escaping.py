"""Escapes untrusted text, so that it cannot control a terminal or forge a log line or table row."""

from __future__ import annotations

import codecs
import json
import re
import sys

_DECEPTIVE = r"\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb"
"""Control characters beyond those that JSON escapes, and characters that reorder text or hide in it.

The two joiners are missing, because emoji and several scripts need them.
"""
_FOR_JSON = re.compile(f"[{_DECEPTIVE}]")
_NOT_ASCII = re.compile(r"[^\x00-\x7e]")
_FOR_TERMINALS = re.compile(rf"[\x00-\x08\x0b\x0c\x0e-\x1f{_DECEPTIVE}\udc80-\udc9f]|\r(?!\n)")
"""Tabs and line ends stay. The surrogates stand for undecodable bytes, which some terminals also obey."""


def one_line(text: str) -> str:
    r"""Return the text with escapes, such as ``\n`` and ``\x1b``, for all unprintable characters."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else repr(each)[1:-1] for each in text)


def for_terminal(data: bytes, encoding: str) -> bytes:
    """Return the data with escapes for the characters that a terminal would interpret instead of showing."""
    text, count = _FOR_TERMINALS.subn(_escape, data.decode(encoding, "surrogateescape"))
    return text.encode(encoding, "surrogateescape") if count else data


def _escape(found: re.Match[str]) -> str:
    return one_line(found[0]).replace(r"\udc", r"\x")


def printable_json(text: str) -> str:
    """Return JSON with the same meaning, in which `for_terminal` finds nothing to escape.

    The result is ASCII unless standard output is UTF-8, which is what programs that read JSON expect.
    """
    escaped = _FOR_JSON if _is_output_utf8() else _NOT_ASCII
    return escaped.sub(lambda found: json.dumps(found[0])[1:-1], text)


def printable_repr(value: object) -> str:
    """Return the `repr` of a value, in a form that standard output can write without loss."""
    return repr(value) if _is_output_utf8() else ascii(value)


def _is_output_utf8() -> bool:
    """On Windows, files and pipes have a code page instead, which lacks most characters."""
    return codecs.lookup(getattr(sys.stdout, "encoding", None) or "utf-8").name == "utf-8"
