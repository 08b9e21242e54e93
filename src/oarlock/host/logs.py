"""Logging for a member's process: one line per event on standard error."""

import atexit
import logging
import sys

from oarlock.host.escaping import one_line
from oarlock.host.log_stream import LogStream

EXIT_SECONDS = 2.0
"""How long the process waits at exit for its log output to be consumed."""


class LogFormat(logging.Formatter):
    """Escapes line breaks, so that clients cannot forge log lines. Tracebacks are indented."""

    def __init__(self) -> None:
        super().__init__("%(asctime)s.%(msecs)03d %(levelname)-7s %(name)s: %(message)s", "%F %T")

    def formatMessage(self, record: logging.LogRecord) -> str:
        return one_line(super().formatMessage(record))

    def format(self, record: logging.LogRecord) -> str:
        return "\n    ".join(map(one_line, super().format(record).split("\n")))


def configure_logging(level: str) -> LogStream:
    """Log to standard error, and replace `sys.stderr` so that writing to it never blocks."""
    sys.stderr = stream = LogStream(sys.stderr)
    atexit.register(stream.drain, EXIT_SECONDS)
    handler = logging.StreamHandler(stream)
    handler.setFormatter(LogFormat())
    for name in ("oarlock", "asyncio"):
        logger = logging.getLogger(name)
        logger.handlers[:] = [handler]
        logger.propagate = False
    logging.getLogger("oarlock").setLevel(level)
    return stream
