"""Reads the files that users write: configurations, tokens, secrets and certificates."""

import io
import json
import os

from oarlock.errors import UsageError
from oarlock.host.redaction import without_passwords, without_secrets

FILE_BYTES_MAX = 16 << 20
"""Such a file is read as a whole. The largest in practice, a revocation list, may have 300,000 entries."""


def read_text(path: str | os.PathLike[str]) -> str:
    """Read a text file. Raises like `read_small_file` and `decode_text`."""
    return decode_text(read_small_file(path), os.fspath(path))


def read_small_file(path: str | os.PathLike[str]) -> bytes:
    """Return the content of a file, which may also be a pipe or a device.

    Raises:
        UsageError: the file cannot be read, or is too large. The message names the file and the cause.
    """
    name = os.fspath(path)
    try:
        with open(name, "rb") as file:
            data = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        if not os.path.lexists(name):  # It may be a token or a URL, in place of the name of a file.
            directory, base = os.path.split(without_passwords(name))
            name = os.path.join(directory, without_secrets(base))
        raise UsageError(f"{name}: {error.strerror}") from None
    except ValueError:  # a NUL character
        raise UsageError(f"{name!r} is not a valid file name") from None
    if len(data) > FILE_BYTES_MAX:
        raise UsageError(
            f"{name}: larger than {FILE_BYTES_MAX >> 20} MiB, the limit for a configuration, token or "
            "certificate file: check that it is the right file"
        )
    return data


def decode_text(data: bytes, name: str) -> str:
    r"""Decode UTF-8, or UTF-16 as PowerShell writes it. Lines end with ``\n``.

    Args:
        name: the source, for error messages: a file, or "standard input".

    Raises:
        UsageError: the data is not text.
    """
    try:
        text = io.TextIOWrapper(io.BytesIO(data), json.detect_encoding(data)).read()
    except UnicodeDecodeError as error:
        raise undecodable(name, error) from None
    if "\0" in text:  # Otherwise a file that a crash has filled with zeros would hold a valid token.
        raise not_text(name)
    return text


def undecodable(name: str, error: UnicodeDecodeError, lines_before: int = 0) -> UsageError:
    """Return the error that names the line at which a decoder has failed.

    Args:
        lines_before: how many lines precede the data that the decoder was given.
    """
    readable = io.StringIO(error.object[: error.start].decode(error.encoding, "replace"), newline=None)
    line = lines_before + readable.read().count("\n") + 1
    return UsageError(f"{name}: line {line} is not {error.encoding.upper()} text: save the file as UTF-8")


def not_text(name: str) -> UsageError:
    """Return the error for input with a NUL character."""
    return UsageError(f"{name}: not UTF-8 text: save it as UTF-8")
