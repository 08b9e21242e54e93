"""Finds out the feature level of a cluster, so that a client sends only the calls that it has enabled.

A client cannot simply try the new command: if the refusal of a retry followed a lost response, the outcome
would be unknown.
"""

from __future__ import annotations

import asyncio
import math
import os
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary

from oarlock.errors import RequestTimeout, UsageError, WrongVersion
from oarlock.host.clock import monotonic
from oarlock.host.concurrency.relay import is_inline, relay
from oarlock.library.access import Access
from oarlock.library.named.state.structures import Structures
from oarlock.library.requests import Requests
from oarlock.machine.built_in.facts import Facts
from oarlock.machine.levels import RELEASES, Since
from oarlock.machine.versions import BUILT_IN

NAMED_LEVEL: int = Since.JOBS
"""The highest level that an operation of a named structure needs."""
_ASK_SECONDS = 1.0
"""How often a client asks a cluster that is below that level."""


class _Level:
    """What one client, in one process, knows about its cluster's level. Only a restore can lower that.

    Attributes:
        number: The level, or 0 if it is below that of jobs.
        callers: Those that wait for `turn`. Later ones line up behind them, so that puts keep their order.
    """

    def __init__(self) -> None:
        self.number, self.epoch, self.until = 0, 0, 0.0
        self.process = os.getpid()
        self.callers: set[object] = set()
        self.turn = asyncio.Lock()

    def was_asked(self, requests: Requests[Any]) -> bool:
        """Return whether the cluster has answered since its last restore, however long ago."""
        return self.epoch == requests.epoch and self.until > 0

    def is_known(self, requests: Requests[Any]) -> bool:
        return self.epoch == requests._access.epoch and monotonic() < self.until


_levels: WeakKeyDictionary[Access, _Level] = WeakKeyDictionary()


def _level_of(requests: Requests[Any]) -> _Level:
    level = _levels.get(requests._access)
    if level is None or level.process != os.getpid():
        level = _levels[requests._access] = _Level()
    return level


async def has_jobs(requests: Requests[Any]) -> bool:
    """Return whether the queues of the cluster have jobs. A negative answer may be a second old."""
    level = _level_of(requests)
    if level.is_known(requests) and not level.callers:
        return level.number >= Since.JOBS
    return await _ask(requests, level) >= Since.JOBS


async def require_jobs(requests: Requests[Any], what: str) -> None:
    """Raise `WrongVersion` unless the queues of the cluster have jobs."""
    await require_level(requests, Since.JOBS, what)


async def require_level(requests: Requests[Any], needed: int, what: str) -> None:
    """Raise `WrongVersion` unless the cluster has enabled a feature level."""
    level = _level_of(requests)
    number = level.number if level.is_known(requests) and not level.callers else await _ask(requests, level)
    if number < needed and await _find_out(requests, requests.timeout) < needed:
        raise WrongVersion(
            f"{what} needs the features of Oarlock {RELEASES[needed]}: once all members run that release, "
            "run `oarlock replica upgrade --config admin.toml`, which ends the option to roll back"
        )


async def _ask(requests: Requests[Any], level: _Level) -> int:
    if is_inline() or (loop := requests._access.loop()) is None:  # A thread's calls are in order anyway.
        return level.number if level.is_known(requests) else await _find_out(requests, requests.timeout)
    level.callers.add(caller := object())
    try:
        return await relay(loop, partial(_ask_in_turn, requests, level))
    finally:
        level.callers.discard(caller)


async def _ask_in_turn(requests: Requests[Any], level: _Level) -> int:
    clock = asyncio.get_running_loop().time
    began = clock()
    try:
        async with asyncio.timeout(requests.timeout):
            await level.turn.acquire()
    except TimeoutError:
        raise RequestTimeout(requests.timeout, False, "the cluster does not respond") from None
    try:
        left = max(requests.timeout - round(clock() - began, 2), 0.001)
        return level.number if level.is_known(requests) else await _find_out(requests, left)
    finally:
        level.turn.release()


async def _find_out(requests: Requests[Any], timeout: float) -> int:
    access, level = requests._access, _level_of(requests)
    fresh = Requests(access, requests.machine, timeout, fail_fast=requests._fail_fast)
    number = await _query_level(fresh)
    if number < NAMED_LEVEL and not level.was_asked(requests):
        await access.wait_for_leader(timeout)  # A new cluster may not have logged its level yet.
        number = await _query_level(fresh)
    level.number, level.epoch = number, requests.epoch
    level.until = math.inf if number >= NAMED_LEVEL else monotonic() + _ASK_SECONDS
    return number


async def _query_level(requests: Requests[Any]) -> int:
    # compat-peer: 0.4 answers only `has_jobs`, which is all that a client of the same level has to know.
    if not await requests.query(Structures.has_jobs):
        return 0
    if NAMED_LEVEL <= Since.JOBS:
        return Since.JOBS
    try:
        return await requests._with(requests._access.methods.facts, BUILT_IN).query(Facts.feature_level)
    except UsageError as error:
        if error.code != "unknown_query":
            raise
        return Since.JOBS
