"""`quiet`: keeps what simulated members log out of a test's output."""

import logging
import threading
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def quiet(up_to: int) -> Iterator[None]:
    """Drop the records up to a level that Oarlock logs on this thread during a block.

    The levels of the loggers are the application's, and real members may be logging on other threads.
    """
    thread = threading.get_ident()

    def is_wanted(record: logging.LogRecord) -> bool:
        return record.levelno > up_to or threading.get_ident() != thread

    # A filter does not see the records of the loggers below its own.
    known = logging.Logger.manager.loggerDict.copy()
    loggers = [logging.getLogger(name) for name in known if name.partition(".")[0] == "oarlock"]
    for logger in loggers:
        logger.addFilter(is_wanted)
    try:
        yield
    finally:
        for logger in loggers:
            logger.removeFilter(is_wanted)
