"""Member replacement: a member that has lost its data rejoins with a new ID, keeping its name and URLs.

A member without its data has forgotten its votes and the entries that it acknowledged. Peers can restore the
member's log, but not its votes (dissertation 3.8). A member that has lost its data must therefore never
participate under its old ID again. The member picks a new ID, and two ordinary membership changes replace the
old member::

    voters a, b, c               c has lost its data
    voters a, b, c; learner d    d gets the name and the addresses of c, which remains a voter
    voters a, b, d               d has caught up, and replaces c in one joint change (4.3)

The old ID, called the *lost voter*, is presumed to be gone, but it remains a voter until the replacement is
complete. The quorum thus never shrinks, and the replacement needs a majority of intact members.

Replacement uses only ordinary membership changes, so it is safe whatever caused the data loss. The old member
may turn out to have its data after all, for example because its disk was mounted late. In that case, the
member continues as a voter under its old ID, and the new ID is removed from the cluster.
"""

from oarlock.raft.types import Change, Configuration, Member, NodeId


def add_replacement(configuration: Configuration, lost: Member, successor: NodeId, name: str = "") -> Change:
    """Return the change that adds the replacement of a member that has lost its data.

    Args:
        lost: the member's entry in the configuration.
        successor: the new ID, which has never been used.
        name: the preferred name of the replacement; by default the old one.
    """
    taken = {member.name for member in configuration.members if member.id != lost.id}
    if not name or name in taken:
        name = lost.name or f"{successor:x}"
    replacement = Member(successor, name, lost.peer_urls, priority=lost.priority)
    if configuration.is_voter(lost.id):
        voter = Member(lost.id, _lost_voter_name(name, lost.id))
        return Change(add=(replacement,), learners=True, update=(voter,))
    stays_learner = lost.id not in configuration.joining
    return Change(
        add=(replacement,), learners=stays_learner, update=(Member(lost.id, ""),), remove=(lost.id,)
    )


def replaced_voters(configuration: Configuration, member_id: NodeId) -> tuple[NodeId, ...]:
    """Return the IDs of the voters without data that this member will replace once it has caught up."""
    return tuple(voter for voter in predecessors(configuration, member_id) if voter in configuration.voters)


def predecessors(configuration: Configuration, member_id: NodeId) -> list[NodeId]:
    """Return a member's old IDs that are still in the configuration."""
    member = configuration.member(member_id)
    lost = filter(is_lost_voter, configuration.members)
    return [voter.id for voter in lost if member and former_name(voter) == member.name]


def is_lost_voter(voter: Member) -> bool:
    """Whether this is the placeholder entry of a voter whose data is presumed lost."""
    return not voter.peer_urls and voter.name.endswith(_lost_voter_name("", voter.id))


def former_name(lost: Member) -> str:
    """Return the name that a lost voter has passed to its replacement."""
    return lost.name.removesuffix(_lost_voter_name("", lost.id))


def replacement_of(configuration: Configuration, lost: Member) -> Member | None:
    """Return the member that has a lost voter's former name, if it is still in the configuration."""
    return next((each for each in configuration.members if each.name == former_name(lost)), None)


def complete_replacement(
    configuration: Configuration, member_id: NodeId, peer_urls: tuple[str, ...] = ()
) -> Change | None:
    """Return the membership change that completes or cancels the replacement of a member.

    Completing the replacement makes the member's new ID a voter in place of its old IDs. Cancelling the
    replacement restores the old ID.

    Args:
        peer_urls: the peer URLs at which the member runs. If the replacement has different URLs, the
            member has moved to another machine, and the old machine must not interfere.

    Returns:
        None if there is nothing to change.
    """
    own = configuration.member(member_id)
    if own is not None and is_lost_voter(own):
        new = replacement_of(configuration, own)
        if new is None or configuration.is_voter(new.id) or new.peer_urls != peer_urls:
            return None
        reclaimed = Member(own.id, new.name, new.peer_urls, own.client_urls, new.priority)
        return Change(remove=(new.id,), update=(Member(new.id, ""), reclaimed))
    voters = replaced_voters(configuration, member_id)
    if not voters:
        # If the predecessor was demoted meanwhile, it only has to leave, and its replacement stays a learner.
        demoted = [old for old in predecessors(configuration, member_id) if old in configuration.learners]
        return Change(remove=tuple(demoted)) if demoted else None
    return Change(promote=() if member_id in configuration.voters else (member_id,), remove=voters)


def _lost_voter_name(name: str, lost: NodeId) -> str:
    """Return the placeholder name for a voter that has lost its data.

    The placeholder name identifies the member that replaces the voter. The name is stored in the log, so its
    format must never change.
    """
    return f"{name} (data lost, {lost:x})"
