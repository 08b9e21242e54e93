"""Quotes and unquotes byte strings in Go's `%q` syntax, and splits lines into words, as etcdctl does."""

import re
import sys

_ESCAPES = {7: "a", 8: "b", 9: "t", 10: "n", 11: "v", 12: "f", 13: "r", 34: '"', 92: "\\"}
_ESCAPED = {ord(letter): code for code, letter in _ESCAPES.items()}
_ESCAPE = re.compile(rb"\\(x[0-9a-fA-F]{2}|u[0-9a-fA-F]{4}|U[0-9a-fA-F]{8}|[0-7]{3}|.)", re.DOTALL)

QUOTED = r'"(?:[^"\\]|\\.)*"'
_WORD = re.compile(rf"{QUOTED}|'[^']*'|\S+")


def as_text(data: bytes) -> str:
    """Decode any bytes like an argument. On Windows, `os.fsdecode` accepts only UTF-8."""
    return data.decode(sys.getfilesystemencoding(), "surrogateescape")


def as_bytes(text: str) -> bytes:
    """Return the bytes of an argument, or undo `as_text`."""
    return text.encode(sys.getfilesystemencoding(), "surrogateescape")


def quoted(data: bytes) -> str:
    """Return the data in double quotes, with unprintable characters escaped."""
    return '"' + "".join(map(_escape, data.decode(errors="surrogateescape"))) + '"'


def _escape(character: str) -> str:
    code = ord(character)
    if code in _ESCAPES:
        return "\\" + _ESCAPES[code]
    if 0xDC80 <= code <= 0xDCFF:  # a byte that is not UTF-8
        return f"\\x{code - 0xDC00:02x}"
    if character.isprintable():
        return character
    if code < 0x80:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"


def unquoted(text: str) -> bytes:
    """Decode a double-quoted string to bytes.

    Raises:
        ValueError: The string contains an escape sequence that is invalid in Go.
    """
    return _ESCAPE.sub(_unescape, as_bytes(text[1:-1]))


def _unescape(match: re.Match[bytes]) -> bytes:
    escape = match[1]
    if len(escape) == 1:
        if escape[0] in _ESCAPED:
            return bytes((_ESCAPED[escape[0]],))
    elif escape[:1] == b"x":
        return bytes((int(escape[1:], 16),))
    elif escape[:1] not in (b"u", b"U"):
        if (code := int(escape, 8)) < 256:
            return bytes((code,))
    elif (code := int(escape[1:], 16)) <= sys.maxunicode:
        return ("\ufffd" if 0xD800 <= code <= 0xDFFF else chr(code)).encode()
    raise ValueError(rf"\{as_text(escape)} is not a valid escape; in double quotes, write a backslash as \\")


def words(line: str) -> list[str]:
    """Split a line into arguments; 'single' and "double" quotes keep words together.

    Raises:
        ValueError: See `unquoted`.
    """
    return [_word(word) for word in _WORD.findall(line)]


def _word(word: str) -> str:
    if len(word) > 1 and word[0] == word[-1] == "'":
        return word[1:-1]
    return as_text(unquoted(word)) if len(word) > 1 and word[0] == word[-1] == '"' else word


def in_hex(data: bytes) -> bytes:
    r"""Render every byte as \x and two hexadecimal digits."""
    return b"".join(b"\\x%02x" % byte for byte in data)
