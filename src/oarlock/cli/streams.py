"""Replaces standard output, so that a command fails if it cannot write all of its output.

Python's own streams can lose output, for example after a partial write to a pipe. Standard error is replaced
too, but errors in writing to standard error are ignored. Keys, values and names are untrusted, so control
characters are escaped on a terminal. Files and pipes receive the bytes unchanged.
"""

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

    error_handler = "surrogateescape"  # Keys and file names may be any bytes.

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
        raise OutputError(error) from None


class _StderrWriter(_CompleteWriter):
    """Standard error: write failures are ignored, because there is nowhere to report them."""

    error_handler = "backslashreplace"  # No character may keep a message from being shown.

    def _failed(self, error: OSError, size: int) -> int:
        return size


def replace_streams() -> None:
    """Replace `sys.stdout` and `sys.stderr` with unbuffered streams that write everything.

    They write UTF-8, whatever the locale. Writing raises `OutputError` if standard output fails.
    """
    for name, kind in (("stdout", _CompleteWriter), ("stderr", _StderrWriter)):
        stream = getattr(sys, name)
        if os.name == "nt" and stream.isatty():
            continue  # a Windows console takes characters, not bytes: Python's own stream handles that
        setattr(sys, name, _text(kind(stream.fileno())))


def for_drawing(stream: TextIO) -> TextIO:
    """Return a stream to the same file that does not escape control characters, for drawing progress bars."""
    whole = getattr(stream, "buffer", None)
    if not isinstance(whole, _CompleteWriter):
        return stream
    raw = type(whole)(whole.fileno())
    raw.escapes = False
    return _text(raw)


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


def _text(file: _CompleteWriter) -> io.TextIOWrapper:
    # Unbuffered: a failure to flush when the interpreter exits could not be handled.
    return io.TextIOWrapper(file, "utf-8", file.error_handler, write_through=True)
