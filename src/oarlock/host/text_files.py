"""Read text files that may have a byte-order mark, UTF-16 encoding or any line endings."""

from __future__ import annotations

import codecs
import os
import re
import unicodedata
from pathlib import Path

from oarlock.errors import UsageError
from oarlock.host.redaction import without_passwords, without_secrets

_BOMS = (
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF32_LE, "utf-32-le"),  # before UTF-16, because it begins with that mark
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_ODD = r"[\xa0\xad\u2000-\u200b\u202f\u2060\u3000\ufeff]|(?<![^\s=,\[(])[‘“„]"
"""Invisible or lookalike spaces, and typographic quotes at the start of a word."""


def odd_character(text: str) -> str:
    """Name the first invisible space or typographic quote in pasted text; "" if there is none."""
    found = re.search(_ODD, text)
    return "" if found is None else f"a {unicodedata.name(found[0]).lower()} (U+{ord(found[0]):04X})"


def marked_encoding(data: bytes) -> tuple[bytes, str]:
    """Return a text's byte-order mark (empty if the text has none) and the text's encoding."""
    return next((known for known in _BOMS if data.startswith(known[0])), (b"", "utf-8"))


def read_text(path: str | os.PathLike[str]) -> str:
    r"""Read a text file that a user wrote. Lines end with ``\n``, regardless of the file's own line endings.

    Raises:
        UsageError: the file cannot be read, or is not text. The message names the file and the cause.
    """
    try:
        data = Path(path).read_bytes()
    except OSError as error:
        name = os.fspath(path)
        if not os.path.lexists(name):  # It may be a token or a URL, in place of the name of a file.
            directory, file = os.path.split(without_passwords(name))
            name = os.path.join(directory, without_secrets(file))
        raise UsageError(f"{name}: {error.strerror}") from None
    except ValueError:  # a NUL character
        raise UsageError(f"{os.fspath(path)!r} is not a valid file name") from None
    return decode_text(data, os.fspath(path))


def decode_text(data: bytes, name: str) -> str:
    """Decode a user's text in the same way as `read_text`.

    Args:
        name: the source, for error messages: a file, or "standard input".

    Raises:
        UsageError: the data is not text.
    """
    mark, encoding = marked_encoding(data)
    try:
        text = data[len(mark) :].decode(encoding)
    except UnicodeDecodeError as error:
        line = data.count(b"\n", 0, error.start) + 1
        where = (
            f"line {line} is not {encoding.upper()}"
            if encoding == "utf-8"
            else f"it is not {encoding.upper()}"
        )
        raise UsageError(f"{name}: {where}: save the file as UTF-8") from None
    if "\0" in text:
        raise UsageError(f"{name}: not a text file, or UTF-16 without a byte-order mark: save it as UTF-8")
    return text.replace("\r\n", "\n").replace("\r", "\n")
