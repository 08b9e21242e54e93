"""Removes a member from its cluster at its own request."""

import asyncio
from collections.abc import Awaitable, Callable

from oarlock.errors import ChangeReason, ChangeRefused, RequestTimeout
from oarlock.raft.quorum import majority
from oarlock.raft.types import Change, Configuration, NodeId
from oarlock.runtime.replacement import predecessors
from oarlock.runtime.status import Status

_PAUSE_SECONDS = 0.05
_SUCCESSOR_TIMEOUTS = 6
"""For how many election timeouts the last voter waits for a learner to promote itself."""
_ADVICE = {
    ChangeReason.LAST_VOTER: "Let another member become a voter first, or close this one to end the cluster",
    ChangeReason.NO_QUORUM: "Start the voters that are down, or `remove` them first",
}


async def leave(
    status: Callable[[], Status],
    configuration: Callable[[], Awaitable[Configuration]],
    commit: Callable[[Change, float], Awaitable[object]],
    timeout: float,
) -> None:
    """Remove a member, which may run in another process: see `Replica.leave`.

    Args:
        status: returns the member's status.
        configuration: returns its last committed configuration.
        commit: has it commit a change, with a timeout in seconds.
    """
    clock = asyncio.get_running_loop().time
    deadline = clock() + timeout
    if _lacks_majority(status()):
        # The leader counts a voter as running until it has been silent for an election timeout.
        await asyncio.sleep(min(status().election_timeout, timeout / 2))
    patient_until = clock() + min(_SUCCESSOR_TIMEOUTS * status().election_timeout, 0.75 * timeout)
    while not (current := status()).removed:
        if clock() >= deadline:
            raise RequestTimeout(timeout, False, "this member has not caught up with its cluster")
        own, known = int(current.id, 16), await configuration()
        try:
            if own in known.ids and await _remove(own, known, commit, deadline - clock()):
                return
        except ChangeRefused as refusal:
            # When all voters leave together, the learners need a moment to take their seats.
            if not (refusal.reason in _ADVICE and known.learners and clock() < patient_until):
                raise
        await asyncio.sleep(_PAUSE_SECONDS)


async def _remove(
    own: NodeId, known: Configuration, commit: Callable[[Change, float], Awaitable[object]], timeout: float
) -> bool:
    """Remove a member with the old IDs that it has yet to replace. Return False if `known` is outdated."""
    try:
        await commit(Change(remove=(own, *predecessors(known, own))), timeout)
    except ChangeRefused as refusal:
        if refusal.reason in _ADVICE:
            text = f"this member cannot leave: {refusal}. {_ADVICE[refusal.reason]}"
            raise ChangeRefused(refusal.reason, text) from None
        if refusal.reason is not ChangeReason.WAS_REMOVED:
            raise
        return False
    return True


def _lacks_majority(status: Status) -> bool:
    """Return whether this member is a voter, and is connected to no majority of the other voters."""
    others = {*status.configuration.voters} - {status.id}
    connected = {peer.id for peer in status.peers if peer.connection and peer.connection.connected}
    return bool(others) and not status.learner and len(others & connected) < majority(len(others))
