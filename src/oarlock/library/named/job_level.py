"""Finds out whether a cluster has jobs with IDs, so that `put` and `take` also work where it has not.

A client cannot simply try the new command: if the refusal of a retry followed a lost response, the outcome
would be unknown.
"""

from __future__ import annotations

import math
from typing import Any
from weakref import WeakKeyDictionary

from oarlock.errors import UsageError, WrongVersion
from oarlock.host.clock import monotonic
from oarlock.library.access import Access
from oarlock.library.named.structures import Structures
from oarlock.library.requests import Requests

_ASK_SECONDS = 1.0
"""How often a client asks a cluster that has no jobs yet."""
_known: WeakKeyDictionary[Access, tuple[bool, int, float]] = WeakKeyDictionary()
"""For each client: the answer, its epoch, and until when it is used. Only a restore can lower the level."""


async def has_jobs(requests: Requests[Any]) -> bool:
    """Return whether the cluster is at feature level 3. A negative answer may be a second old."""
    answer, epoch, until = _known.get(requests._access, (False, -1, 0.0))
    if epoch == requests.epoch and monotonic() < until:
        return answer
    return await _find_out(requests)


async def require_jobs(requests: Requests[Any], what: str) -> None:
    """Raise `WrongVersion` unless the cluster is at feature level 3."""
    if not (await has_jobs(requests) or await _find_out(requests)):
        raise WrongVersion(
            f"{what} needs the features of Oarlock 0.4: once all members run that release, run "
            "`oarlock replica upgrade --config admin.toml`, which ends the option to roll back"
        )


async def _find_out(requests: Requests[Any]) -> bool:
    access = requests._access
    fresh = Requests(access, requests.machine, requests.timeout, fail_fast=requests._fail_fast)
    try:
        if not (answer := await fresh.query(Structures.has_jobs)):
            await access.wait_for_leader(requests.timeout)  # A new cluster may not have logged its level yet.
            answer = await fresh.query(Structures.has_jobs)
    except UsageError as error:
        if "has_jobs" not in str(error):
            raise
        answer = False  # compat: 0.3, which lacks the query
    _known[access] = answer, requests.epoch, math.inf if answer else monotonic() + _ASK_SECONDS
    return answer
