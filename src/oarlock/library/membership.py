"""Describes and changes a cluster's membership, identifying members by name.

The core identifies members by ID. The leader decides which changes are allowed: see
`oarlock.raft.reconfiguration`.
"""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterable, Mapping

import msgspec

from oarlock.errors import ChangeReason, ChangeRefused, RequestTimeout, UsageError
from oarlock.host.addresses import parse_peer_url
from oarlock.raft import Configuration, Member
from oarlock.raft.types import Change

_PAUSE_SECONDS = 0.1


class MemberInfo(msgspec.Struct, frozen=True):
    """One member of the cluster, as the committed configuration describes it."""

    id: int
    name: str
    peer_urls: tuple[str, ...]
    voter: bool
    """False for a learner, whose vote does not count."""
    joining: bool
    """Whether the member is a learner that becomes a voter automatically once it has caught up."""
    priority: int


def unseated(configuration: Configuration, own: int, name: str) -> tuple[int, ...]:
    """Return the IDs under which a member that has lost its data must not take itself for a voter.

    It finds its former IDs while it replays the log. Its new ID counts only once it has replaced them.
    """
    former = tuple(each.id for each in configuration.members if each.name == name and each.id != own)
    is_arriving = configuration.joint and own not in configuration.outgoing
    return (*former, own) if is_arriving else former


def members_of(configuration: Configuration, unseated: tuple[int, ...] = ()) -> tuple[MemberInfo, ...]:
    """Return all members, sorted by ID."""
    return tuple(
        MemberInfo(
            id=member.id,
            name=member.name,
            peer_urls=member.peer_urls,
            voter=configuration.is_voter(member.id) and member.id not in unseated,
            joining=member.id in configuration.joining,
            priority=member.priority,
        )
        for member in configuration.members
    )


def id_of(configuration: Configuration, member: str | int) -> int:
    """Return the ID of a member, given its name or ID. Raises `UsageError` for an unknown name."""
    if isinstance(member, int):
        return member
    ids = {known.name: known.id for known in configuration.members}
    if member not in ids:
        raise UsageError(f"there is no member {member!r}; the members are {', '.join(sorted(ids))}")
    return ids[member]


def ids_of(configuration: Configuration, members: Iterable[str | int] | str | int) -> tuple[int, ...]:
    """Return the sorted IDs of one or several members, given their names or IDs."""
    several = (members,) if isinstance(members, str | int) else members
    return tuple(sorted(id_of(configuration, member) for member in several))


def new_member(name: str, peer_url: str) -> Member:
    """Create a member to add, with a random ID. Raises `UsageError`."""
    if not name:
        raise UsageError("a new member needs a name")
    parse_peer_url(peer_url)
    return Member(random.SystemRandom().getrandbits(64) or 1, name, (peer_url,))


async def change_with_new_voters(
    commit: Callable[[Change, float], Awaitable[object]],
    change: Change,
    add: Mapping[str, str],
    timeout: float,
    progress: Callable[[str], None],
) -> None:
    """Add members as learners, wait until they have caught up, and then promote them as part of `change`.

    Args:
        commit: Commits one change, with a timeout in seconds.
        add: The names and peer URLs of the new members.
        timeout, progress: See `Replica.change_members`, also for the exceptions.
    """
    clock = asyncio.get_running_loop().time
    deadline = clock() + timeout
    members = tuple(new_member(name, url) for name, url in add.items())
    if members:
        await commit(Change(add=members, learners=True), timeout)
        progress(f"added as learners, start them now: {', '.join(member.name for member in members)}")
        promoted = tuple(sorted((*change.promote, *(member.id for member in members))))
        change = msgspec.structs.replace(change, promote=promoted)
    reported = ""
    while True:
        try:
            await commit(change, max(deadline - clock(), _PAUSE_SECONDS))
            progress("done")
            return
        except ChangeRefused as refusal:
            if not members or refusal.reason not in (ChangeReason.NOT_CAUGHT_UP, ChangeReason.NO_QUORUM):
                raise
            if clock() + _PAUSE_SECONDS >= deadline:
                raise RequestTimeout(timeout, outcome_unknown=False) from refusal
            if str(refusal) != reported:
                reported = str(refusal)
                progress(f"waiting: {reported}")
        await asyncio.sleep(_PAUSE_SECONDS)
