"""Finds out whether a cluster has jobs with IDs, so that `put` and `take` also work where it has not.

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
from oarlock.library.named.structures import Structures
from oarlock.library.requests import Requests

_ASK_SECONDS = 1.0
"""How often a client asks a cluster that has no jobs yet."""


class _Level:
    """What one client, in one process, knows about its cluster's level. Only a restore can lower that.

    Attributes:
        callers: Those that wait for `turn`. Later ones line up behind them, so that puts keep their order.
    """

    def __init__(self) -> None:
        self.has_jobs, self.epoch, self.until = False, 0, 0.0
        self.process = os.getpid()
        self.callers: set[object] = set()
        self.turn = asyncio.Lock()

    def was_asked(self, requests: Requests[Any]) -> bool:
        """Return whether the cluster has answered since its last restore, however long ago."""
        return self.epoch == requests.epoch and self.until > 0

    def is_known(self, requests: Requests[Any]) -> bool:
        return self.epoch == requests.epoch and monotonic() < self.until


_levels: WeakKeyDictionary[Access, _Level] = WeakKeyDictionary()


def _level_of(requests: Requests[Any]) -> _Level:
    level = _levels.get(requests._access)
    if level is None or level.process != os.getpid():
        level = _levels[requests._access] = _Level()
    return level


async def has_jobs(requests: Requests[Any]) -> bool:
    """Return whether the cluster is at feature level 3. A negative answer may be a second old."""
    level = _level_of(requests)
    if level.is_known(requests) and not level.callers:
        return level.has_jobs
    if is_inline() or (loop := requests._access.loop()) is None:  # A thread's calls are in order anyway.
        return level.has_jobs if level.is_known(requests) else await _find_out(requests, requests.timeout)
    level.callers.add(caller := object())
    try:
        return await relay(loop, partial(_ask_in_turn, requests, level))
    finally:
        level.callers.discard(caller)


async def _ask_in_turn(requests: Requests[Any], level: _Level) -> bool:
    clock = asyncio.get_running_loop().time
    began = clock()
    try:
        async with asyncio.timeout(requests.timeout):
            await level.turn.acquire()
    except TimeoutError:
        raise RequestTimeout(requests.timeout, False, "the cluster does not respond") from None
    try:
        left = max(requests.timeout - round(clock() - began, 2), 0.001)
        return level.has_jobs if level.is_known(requests) else await _find_out(requests, left)
    finally:
        level.turn.release()


async def require_jobs(requests: Requests[Any], what: str) -> None:
    """Raise `WrongVersion` unless the cluster is at feature level 3."""
    if not (await has_jobs(requests) or await _find_out(requests, requests.timeout)):
        raise WrongVersion(
            f"{what} needs the features of Oarlock 0.4: once all members run that release, run "
            "`oarlock replica upgrade --config admin.toml`, which ends the option to roll back"
        )


async def _find_out(requests: Requests[Any], timeout: float) -> bool:
    access, level = requests._access, _level_of(requests)
    fresh = Requests(access, requests.machine, timeout, fail_fast=requests._fail_fast)
    try:
        answer = await fresh.query(Structures.has_jobs)
        if not (answer or level.was_asked(requests)):
            await access.wait_for_leader(timeout)  # A new cluster may not have logged its level yet.
            answer = await fresh.query(Structures.has_jobs)
    except UsageError as error:
        if error.code != "unknown_query":
            raise
        answer = False  # compat: 0.3, which lacks the query
    level.has_jobs, level.epoch = answer, requests.epoch
    level.until = math.inf if answer else monotonic() + _ASK_SECONDS
    return answer
