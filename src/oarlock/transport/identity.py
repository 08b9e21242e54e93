"""A member's identity, and how a new member gets one from the cluster that it joins."""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Sequence
from ssl import SSLContext

import msgspec

from oarlock.errors import DataLost, UsageError
from oarlock.raft import Configuration, Member
from oarlock.transport.joining import AddressTaken, Ask, AskLater, ask_to_join

_logger = logging.getLogger(__name__)

ASK_SECONDS = 30.0
"""How long a new member keeps asking while nobody answers: the network may not be up yet."""
REFUSED_SECONDS = 2.0
"""How long it keeps asking while it is refused: the member that answers may not have applied the membership
change yet."""
_PAUSE_SECONDS = 0.2
_TELL_SECONDS = 2.0
"""After this time, the log says why a member that has lost its data still has to wait."""


class Identity(msgspec.Struct, frozen=True):
    """A member's ID, its cluster's ID, and the members that it knows before it has a log."""

    cluster_id: int
    member_id: int
    founding: Configuration | None
    """The configuration with which an empty log begins. None: the member waits for a leader's log."""
    peers: tuple[Member, ...] = ()
    """The members that are known before there is a log."""

    @property
    def fellow_founders(self) -> tuple[int, ...]:
        """The other members that found the cluster. Empty if this member does not found one."""
        voters = () if self.founding is None else self.founding.voters
        return tuple(voter for voter in voters if voter != self.member_id)


async def join_cluster(
    addresses: Sequence[str],
    peer_urls: Sequence[str],
    name: str,
    ssl_client: SSLContext | None,
    *,
    member_id: int = 0,
    lost: bool = False,
    ask: Ask | None = None,
) -> Identity:
    """Ask members for this server's identity, repeatedly until one gives it.

    If the cluster has a member with this server's URLs that was started before, it has lost its data. The
    server then returns with a new ID: see `oarlock.raft.succession`. For that, the other voters need a
    majority, and this function waits for it, however long that takes.

    Args:
        addresses, peer_urls, name, ssl_client, ask: See `ask_to_join`.
        member_id: the ID that this server has already, if it only needs to find the others, or the new one
            that it would return with; 0 for a random one.
        lost: whether this server is known to have lost its data. Then it also waits for members that are not
            reachable.

    Raises:
        UsageError: The members do not know this server, refuse it, or cannot be reached.
    """
    _logger.info("asking %s to join their cluster", ", ".join(addresses))
    successor = member_id or secrets.randbits(64) or 1
    clock = asyncio.get_running_loop().time
    began = clock()
    refused_since: float | None = None
    told = ""
    while True:
        patient = lost
        try:
            invitation = await ask_to_join(
                addresses, peer_urls, name, ssl_client, successor=successor, lost=lost, ask=ask
            )
            return Identity(invitation.cluster_id, invitation.member_id, None, invitation.members)
        except UsageError as error:
            refused_since = clock() if refused_since is None else refused_since
            # The others may take a while to notice that a machine without power is gone.
            limit = ASK_SECONDS if isinstance(error, AddressTaken) else REFUSED_SECONDS
            if clock() - refused_since > limit:
                raise
        except ConnectionError as error:
            refused_since = None
            patient |= isinstance(error, AskLater)
            if not patient and clock() - began > ASK_SECONDS:
                raise UsageError(f"{error}. Give the peer URL of a member that is running") from None
            if patient and str(error) != told and clock() - began > _TELL_SECONDS:
                told = str(error)
                _logger.warning("%s. This member waits, and keeps asking", told)
        await asyncio.sleep(_PAUSE_SECONDS)


async def return_to_cluster(
    lost: DataLost,
    addresses: Sequence[str],
    peer_urls: Sequence[str],
    name: str,
    ssl_client: SSLContext | None,
    *,
    member_id: int = 0,
    ask: Ask | None = None,
) -> Identity:
    """Get a new ID for a member that has lost its data, however long that takes.

    Args:
        addresses: Peer URLs of all other members that are known.
        peer_urls, name, ssl_client, ask: See `ask_to_join`.
        member_id: the new ID; 0 for a random one.

    Raises:
        DataLost: No other member is known.
        UsageError: The cluster has no member with these URLs.
    """
    if not addresses:
        raise lost
    try:
        identity = await join_cluster(
            addresses, peer_urls, name, ssl_client, member_id=member_id, lost=True, ask=ask
        )
    except UsageError as error:
        raise UsageError(f"{lost}; this member cannot return to its cluster: {error}") from None
    _logger.warning("this member returns as %x, and gets its data from the others", identity.member_id)
    return identity
