"""Replaces standard output, so that a command fails if it cannot write all of its output.

Python's own streams can lose output, for example after a partial write to a pipe. Standard error is replaced
too, but errors in writing to standard error are ignored. Keys, values and names are untrusted, so control
characters are escaped on a terminal. Files and pipes receive the bytes unchanged.
"""

from __future__ import annotations

import codecs
import io
import os
import select
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, TextIO

from oarlock.host.escaping import for_terminal

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer

_UNPRINTABLE = "oarlock.unprintable"
"""The name under which `_replaced` is registered with `codecs`."""


class OutputError(Exception):
    """Standard output cannot be written.

    This exception is not an `OSError`, because libraries might swallow an `OSError`.

    Attributes:
        broken_pipe: Whether the reader closed the pipe, as `head` does, as opposed to another failure such as
            a full disk.
    """

    def __init__(self, error: OSError) -> None:
        super().__init__(f"standard output: {error.strerror}")
        self.broken_pipe = isinstance(error, BrokenPipeError)


class _CompleteWriter(io.FileIO):
    """A file whose `write` returns only when everything is written."""

    # With PYTHONUNBUFFERED, Python's own streams drop the rest of a partial write. A pipe that another
    # process has made non-blocking returns EAGAIN while it is full.

    def __init__(self, fd: int) -> None:
        super().__init__(fd, "wb", closefd=False)
        self.escapes = self.isatty()
        self.text_encoding = "utf-8"

    def write(self, data: ReadableBuffer, /) -> int:
        rest = memoryview(data).cast("B")
        size = len(rest)
        if self.escapes:
            rest = memoryview(for_terminal(bytes(rest), self.text_encoding))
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
        raise OutputError(error) from None


class _StderrWriter(_CompleteWriter):
    """Standard error: write failures are ignored, because there is nowhere to report them."""

    def _failed(self, error: OSError, size: int) -> int:
        return size


def replace_streams() -> None:
    """Replace `sys.stdout` and `sys.stderr` with unbuffered streams that write everything.

    Writing raises `OutputError` if standard output fails. Characters that cannot be encoded are escaped.
    If a stream's encoding is ASCII, which usually means that no locale is set, UTF-8 is used instead.
    """
    codecs.register_error(_UNPRINTABLE, _replaced)
    for name, kind in (("stdout", _CompleteWriter), ("stderr", _StderrWriter)):
        stream = getattr(sys, name)
        if os.name == "nt" and stream.isatty():
            continue  # a Windows console takes characters, not bytes: Python's own stream handles that
        setattr(sys, name, _text(kind(stream.fileno()), stream.encoding))


def for_drawing(stream: TextIO) -> TextIO:
    """Return a stream to the same file that does not escape control characters, for drawing progress bars."""
    whole = getattr(stream, "buffer", None)
    if not isinstance(whole, _CompleteWriter):
        return stream
    raw = type(whole)(whole.fileno())
    raw.escapes = False
    return _text(raw, stream.encoding)


@contextmanager
def status_line() -> Iterator[Callable[[str], None]]:
    """Yield a function that shows progress on standard error, if standard error is a terminal."""
    from rich.console import Console

    console = Console(file=for_drawing(sys.stderr))
    if not console.is_terminal:
        yield lambda text: None
        return
    with console.status("") as status:
        yield status.update


def _text(file: _CompleteWriter, encoding: str) -> io.TextIOWrapper:
    file.text_encoding = encoding = "utf-8" if codecs.lookup(encoding).name == "ascii" else encoding
    # Unbuffered: a failure to flush when the interpreter exits could not be handled.
    return io.TextIOWrapper(file, encoding, _UNPRINTABLE, write_through=True)


def _replaced(error: UnicodeError) -> tuple[bytes, int]:
    """Handle an encoding error: write surrogate-escaped bytes unchanged, and escape other characters."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    return b"".join(_escaped(ord(each)) for each in error.object[error.start : error.end]), error.end


def _escaped(code: int) -> bytes:
    if 0xDC80 <= code <= 0xDCFF:
        return bytes([code - 0xDC00])
    # Python's strings and etcdctl's quoted strings agree on these two escapes, but not on \x.
    return (rf"\u{code:04x}" if code <= 0xFFFF else rf"\U{code:08x}").encode()
