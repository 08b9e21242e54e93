"""Escapes untrusted text, so that it cannot control a terminal or forge a log line or table row."""

import json
import re

_DECEPTIVE = r"\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb"
"""Control characters beyond those that JSON escapes, and characters that reorder text or hide in it.

The two joiners are missing, because emoji and several scripts need them.
"""
_FOR_JSON = re.compile(rf"[{_DECEPTIVE}\ud800-\udc7f\udd00-\udfff]")
"""These surrogates stand for no byte, so they can only be written as escapes."""
_FOR_TERMINALS = re.compile(rf"[\x00-\x08\x0b\x0c\x0e-\x1f{_DECEPTIVE}\udc80-\udc9f]|\r(?!\n)")
"""Tabs and line ends stay. The surrogates stand for undecodable bytes, which some terminals also obey."""
_FOR_REPR = re.compile(r"[^\\']+")
"""A piece of text in which `repr` only escapes the unprintable characters."""


def one_line(text: str) -> str:
    r"""Return the text with escapes, such as ``\n`` and ``\x1b``, for all unprintable characters."""
    if text.isprintable():
        return text
    return _FOR_REPR.sub(lambda found: repr(found[0])[1:-1], text)


def for_terminal(data: bytes) -> bytes:
    """Return the data with escapes for the characters that a terminal would interpret instead of showing."""
    text, count = _FOR_TERMINALS.subn(_escape, data.decode("utf-8", "surrogateescape"))
    return text.encode("utf-8", "surrogateescape") if count else data


def _escape(found: re.Match[str]) -> str:
    return one_line(found[0]).replace(r"\udc", r"\x")


def printable_json(text: str) -> str:
    """Return JSON with the same meaning, in which `for_terminal` finds nothing to escape."""
    return _FOR_JSON.sub(lambda found: json.dumps(found[0])[1:-1], text)
