"""Lets a member that has lost its data return as a new member, with the same name and addresses.

A member without its data has forgotten its votes and the entries that it acknowledged. The other members can
give it the log again, but not its votes (dissertation 3.8). So it never takes part again with its old ID. It
chooses a new one, and two ordinary membership changes put the new member in the place of the old one::

    voters a, b, c               c has lost its data
    voters a, b, c; learner d    d gets the name and the addresses of c, which keeps its seat as a voter
    voters a, b, d               d has caught up, and takes the seat in one joint change (4.3)

The old voter never answers again, but counts for majorities until the last step. So a majority always has as
many members as before the loss, and the change needs a majority that has lost nothing.

Both changes are as safe as those of an operator, whatever went wrong before. If the old member still has its
data, for example because its disk was only mounted late, it takes its seat back, and the successor leaves.
"""

from __future__ import annotations

from oarlock.raft.types import Change, Configuration, Member, NodeId


def add_replacement(configuration: Configuration, lost: Member, successor: NodeId, name: str = "") -> Change:
    """Return the change that adds the successor of a member that has lost its data.

    Args:
        lost: the member's entry in the configuration.
        successor: the new ID, which has never been used.
        name: the name that the successor would like; by default the old one.
    """
    taken = {member.name for member in configuration.members if member.id != lost.id}
    if not name or name in taken:
        name = lost.name or f"{successor:x}"
    heir = Member(successor, name, lost.peer_urls, priority=lost.priority)
    if configuration.is_voter(lost.id):
        seat = Member(lost.id, _seat_name(name, lost.id))
        return Change(add=(heir,), learners=True, update=(seat,))
    stays_learner = lost.id not in configuration.joining
    return Change(add=(heir,), learners=stays_learner, update=(Member(lost.id, ""),), remove=(lost.id,))


def replaced_voters(configuration: Configuration, member_id: NodeId) -> tuple[NodeId, ...]:
    """Return the voters whose seats this member takes when it has caught up, as their successor."""
    return tuple(seat for seat in _predecessors(configuration, member_id) if seat in configuration.voters)


def _predecessors(configuration: Configuration, member_id: NodeId) -> list[NodeId]:
    member = configuration.member(member_id)
    return [
        seat.id
        for seat in configuration.members
        if member is not None and is_lost_voter(seat) and seat.name == _seat_name(member.name, seat.id)
    ]


def is_lost_voter(seat: Member) -> bool:
    """Whether this is the entry of a voter that has lost its data, and never answers again."""
    return not seat.peer_urls and seat.name.endswith(_seat_name("", seat.id))


def complete_replacement(
    configuration: Configuration, member_id: NodeId, peer_urls: tuple[str, ...] = ()
) -> Change | None:
    """Return the change by which a member takes its predecessors' seats, or its own one back.

    Args:
        peer_urls: the member's own peer URLs when it started. If its successor has others, the member was
            moved to another machine, and this is the old one, which must not interfere.

    Returns:
        None if the member has nothing to take.
    """
    own = configuration.member(member_id)
    if own is not None and is_lost_voter(own):
        heirs = [heir for heir in configuration.members if own.name == _seat_name(heir.name, own.id)]
        if not heirs or configuration.is_voter(heirs[0].id) or heirs[0].peer_urls != peer_urls:
            return None
        back = Member(own.id, heirs[0].name, heirs[0].peer_urls, own.client_urls, heirs[0].priority)
        return Change(remove=(heirs[0].id,), update=(Member(heirs[0].id, ""), back))
    seats = replaced_voters(configuration, member_id)
    if not seats:
        # If the predecessor was demoted meanwhile, it only has to leave, and its successor stays a learner.
        demoted = [seat for seat in _predecessors(configuration, member_id) if seat in configuration.learners]
        return Change(remove=tuple(demoted)) if demoted else None
    return Change(promote=() if member_id in configuration.voters else (member_id,), remove=seats)


def _seat_name(name: str, lost: NodeId) -> str:
    """Return the name of a voter that has lost its data. It names the successor, and operators see it."""
    return f"{name} (data lost, {lost:x})"
