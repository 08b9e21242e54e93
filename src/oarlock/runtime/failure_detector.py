"""Reports paused processes to the core, which then waits for them: see `oarlock.raft.pauses`."""

import asyncio
from collections.abc import Callable

from oarlock.raft import NodeId, Raft, pauses

_CHECK_SHARE = 0.2
"""The interval between two checks, as a share of the election timeout. A probe's result is known at the next
check, and Linux delays an acknowledgement by 40 ms."""
_SILENCE_SHARE = 0.25
"""A peer is probed once it has been silent for this share of the election timeout, which leaves time for two
probes before an election."""


class FailureDetector:
    """Probes the peers that have fallen silent, and measures the pauses of this process, until `stop`.

    Args:
        probe: see `TcpTransport.probe`.
    """

    def __init__(self, raft: Raft, clock: Callable[[], float], probe: Callable[[NodeId], bool]) -> None:
        self._raft = raft
        self._clock = clock
        self._probe = probe
        self._check_later()

    def stop(self) -> None:
        self._timer.cancel()

    def _check_later(self) -> None:
        # After a pause, a timer runs before the ready loop gives up on a peer. A task might be too late.
        interval = _CHECK_SHARE * self._raft.config.election_timeout
        self._due = self._clock() + interval
        self._timer = asyncio.get_running_loop().call_later(interval, self._check)

    def _check(self) -> None:
        raft, now = self._raft, self._clock()
        pauses.was_paused(raft, max(now - self._due, 0.0), now)
        self._check_later()  # A probe releases the GIL, so the next pause may begin in it.
        for peer in pauses.silent_peers(raft, _SILENCE_SHARE * raft.config.election_timeout, now):
            if self._probe(peer):
                pauses.peer_paused(raft, peer, now)
