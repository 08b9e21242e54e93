"""Replaces standard output, so that a command fails if it cannot write all of its output.

Python's own streams can lose output, for example if a pipe accepts only a part of it. Standard error is
replaced too, but a failure to write to it is ignored. A terminal gets escapes instead of control characters,
because keys, values and names come from others. Files and pipes get every byte.
"""

from __future__ import annotations

import codecs
import io
import os
import select
import sys
from typing import TYPE_CHECKING, TextIO

from oarlock.host.escapes import for_terminal

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

_UNPRINTABLE = "oarlock.unprintable"
"""The name of `_replaced`, for `codecs`."""


class OutputLost(Exception):
    """Standard output cannot be written. This is not an `OSError`, because libraries catch those.

    Attributes:
        reader_left: Whether the program that reads the output has closed the pipe, as `head` does. If not,
            there is another cause, such as a full disk.
    """

    def __init__(self, error: OSError) -> None:
        super().__init__(f"standard output: {error.strerror}")
        self.reader_left = isinstance(error, BrokenPipeError)


class _Whole(io.FileIO):
    """A file whose `write` returns only when everything is written."""

    # With PYTHONUNBUFFERED, Python's own streams drop the rest of a partial write. A pipe that another
    # process has made non-blocking refuses data while it is full.

    def __init__(self, fd: int) -> None:
        super().__init__(fd, "wb", closefd=False)
        self.escapes = self.isatty()

    def write(self, data: ReadableBuffer, /) -> int:
        rest = memoryview(data).cast("B")
        size = len(rest)
        if self.escapes:
            rest = memoryview(for_terminal(bytes(rest)))
        while rest:
            try:
                written = super().write(rest)
            except OSError as error:
                return self._failed(error, size)
            if written is None:  # non-blocking, and full
                select.select((), (self,), ())
            else:
                rest = rest[written:]
        return size

    def _failed(self, error: OSError, size: int) -> int:
        raise OutputLost(error) from None


class _Messages(_Whole):
    """Standard error: write failures are ignored, because there is nowhere to report them."""

    def _failed(self, error: OSError, size: int) -> int:
        return size


def write_whole() -> None:
    """Replace `sys.stdout` and `sys.stderr` with unbuffered streams that write everything.

    Writing raises `OutputLost` if standard output fails. Characters that the encoding lacks are written as
    `?`. ASCII usually means that no locale is set, so UTF-8 is used instead.
    """
    codecs.register_error(_UNPRINTABLE, _replaced)
    for name, kind in (("stdout", _Whole), ("stderr", _Messages)):
        stream = getattr(sys, name)
        if os.name == "nt" and stream.isatty():
            continue  # a Windows console takes characters, not bytes: Python's own stream handles that
        setattr(sys, name, _text(kind(stream.fileno()), stream.encoding))


def for_drawing(stream: TextIO) -> TextIO:
    """Return a stream to the same place that lets control characters pass, for our own progress bars."""
    whole = getattr(stream, "buffer", None)
    if not isinstance(whole, _Whole):
        return stream
    raw = type(whole)(whole.fileno())
    raw.escapes = False
    return _text(raw, stream.encoding)


def _text(file: io.FileIO, encoding: str) -> io.TextIOWrapper:
    encoding = "utf-8" if codecs.lookup(encoding).name == "ascii" else encoding
    # Unbuffered: a failure to flush when the interpreter exits could not be handled.
    return io.TextIOWrapper(file, encoding, _UNPRINTABLE, write_through=True)


def _replaced(error: UnicodeError) -> tuple[bytes, int]:
    """Codec error handler: restore bytes that came from arguments, and replace other characters with `?`."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    codes = map(ord, error.object[error.start : error.end])
    return bytes(code - 0xDC00 if 0xDC80 <= code <= 0xDCFF else ord("?") for code in codes), error.end
