"""Logs what a starting member waits for, without flooding its terminal."""

import asyncio
import logging

_log = logging.getLogger("oarlock.node")

WARN_SECONDS = 2.0
"""A shorter wait is not logged, and neither are two lines within this time."""
ADVICE_SECONDS = 60.0
"""Until then, the other members are probably still being started, and advice would only alarm."""


class WaitingLog:
    """Logs a line whenever the reason for a wait changes, the advice once, and the end of the wait."""

    def __init__(self) -> None:
        self._clock = asyncio.get_running_loop().time
        self._began = self._logged_at = self._clock()
        self._line = ""
        self.has_advised = False

    def waits(self, line: str, advice: str) -> None:
        now = self._clock()
        if line != self._line and round(now - self._logged_at, 1) >= WARN_SECONDS:
            self._line, self._logged_at = line, now
            _log.warning("%s", line)
        if not self.has_advised and now - self._began >= ADVICE_SECONDS:
            self.has_advised = True
            _log.warning("%s", advice)

    def ends(self, line: str) -> None:
        if self._line:  # Whoever has seen the warning has to see this line, too.
            _log.warning("%s", line)
