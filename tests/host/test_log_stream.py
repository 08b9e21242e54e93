"""A reader that does not keep up loses lines of the log, and is told so."""

import io
import logging
import sys
import threading

from oarlock.host.log_stream import BUFFER_MAX, LogStream
from oarlock.host.logs import LogFormat
from tests.polling import PATIENCE


def test_lines_wait_up_to_a_limit_and_the_rest_is_counted() -> None:
    reads = threading.Event()

    class Pipe(io.StringIO):
        def write(self, text: str) -> int:
            reads.wait(PATIENCE)
            return super().write(text)

    stream = LogStream(pipe := Pipe())
    lines = [f"{number:1023}\n" for number in range(BUFFER_MAX // 1024 + 7)]
    for line in lines:
        stream.write(line)
    reads.set()
    stream.drain(PATIENCE)
    stream.write("later\n")
    stream.drain(PATIENCE)
    *kept, notice, later = pipe.getvalue().splitlines(keepends=True)
    assert (kept, later) == (lines[:-7], "later\n")
    assert "dropped 7 lines" in notice


def test_the_text_of_an_exception_cannot_forge_a_line() -> None:
    try:
        raise ValueError("x\x9b\r\u2028\n2026 ERROR forged")
    except ValueError:
        record = logging.LogRecord("oarlock", logging.ERROR, "", 0, "%s", ("a\nb",), sys.exc_info())
    first, *rest = LogFormat().format(record).splitlines()
    assert first.endswith(r"oarlock: a\nb")
    assert rest
    assert all(line.startswith("    ") and line.isprintable() for line in rest)
