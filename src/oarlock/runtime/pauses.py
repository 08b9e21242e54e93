"""Notices when a member's event loop pauses for so long that the other members may soon elect a leader."""

from __future__ import annotations

import asyncio

from oarlock.host.clock import monotonic
from oarlock.host.pauses import cause_of_pause, watching_collections
from oarlock.runtime.runtime import Runtime

_TIMEOUT_SHARE = 0.5
"""A pause counts if it takes this share of the election timeout."""
_SECONDS_MIN = 0.25
"""A shorter pause never counts, because any busy machine has those."""
_CHECKS = 5
"""How often the loop is checked during the shortest pause that counts."""


async def watch_pauses(runtime: Runtime) -> None:
    """Record the long pauses of the running loop, each with its cause. Runs until it is cancelled."""
    shortest = max(_TIMEOUT_SHARE * runtime.raft.config.election_timeout, _SECONDS_MIN)
    with watching_collections():
        while True:
            began = monotonic()
            await asyncio.sleep(shortest / _CHECKS)
            ended = monotonic()
            if ended - began >= shortest:
                runtime.observations.paused(cause_of_pause(began, ended), ended - began, ended)
