"""Plans the membership changes with which a cluster with `bootstrap_expect` keeps up its voters.

These functions are pure. `oarlock.node.healing` and `oarlock.node.parting` collect the facts, propose the
changes in order until one is accepted, and plan again. They are ordinary membership changes, so a wrong
diagnosis loses nothing, and a minority can make none of them.

An eviction differs from a removal in that the configuration does not remember the ID. The member keeps its
votes and its log, so the leader can add it again under that ID when it calls.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from oarlock.raft import Configuration, Index, NodeId
from oarlock.raft.membership import REMOVED_MAX
from oarlock.raft.quorum import majority
from oarlock.raft.types import Change, Eviction
from oarlock.runtime.addresses import displaced_by
from oarlock.runtime.replacement import is_lost_voter, predecessors
from oarlock.wire.handshake import Presence


class ClusterFacts(NamedTuple):
    """What one member knows about the others."""

    own: Presence
    configuration: Configuration
    configuration_index: Index
    found: Sequence[Presence] = ()
    """The members that have just answered a survey."""
    max_voters: int = 0
    exited: Collection[NodeId] = ()
    """The members whose hosts have refused connections for some seconds."""
    gone: Collection[NodeId] = ()
    """The members that have been silent for long."""
    callers: Sequence[Presence] = ()
    """The former members that ask to return."""


def healing_changes(facts: ClusterFacts) -> list[Change]:
    """Return the changes that a leader wants, the most urgent first."""
    configuration, wanted = facts.configuration, list[Change]()
    alive = [voter for voter in configuration.voters if voter not in facts.gone]
    has_too_few = len(alive) < max(facts.max_voters, facts.own.expected)
    for voter in (each for each in configuration.members if each.id in configuration.voters):
        if voter.id in facts.gone and has_too_few:
            # By now, a successor without a disk is better than none.
            wanted += _exchanges(voter.id, successors(facts))
        elif voter.id in facts.exited and not is_lost_voter(voter):  # Its replacement gets that slot.
            wanted += _exchanges(voter.id, _durable_successors(facts))
    for caller in facts.callers:
        if not obstacle_to_return(configuration, caller):
            update = displaced_by(caller.member, configuration)
            wanted.append(Change((caller.member,), learners=True, update=update))
    if change := eviction(configuration, facts.gone, facts.own.expected):
        wanted.append(change)
    return [replace(change, expected_index=facts.configuration_index) for change in wanted]


def parting_changes(facts: ClusterFacts) -> list[Change]:
    """Return the changes of which any one frees a stopping member of its vote."""
    own, voters = facts.own, facts.configuration.voters
    if exchanges := _exchanges(own.member.id, _durable_successors(facts)):
        return exchanges
    staying = staying_voters(facts)
    is_spare = len(voters) > own.expected and len(staying) >= majority(own.expected)
    if is_spare and all(_is_as_durable(each, own) for each in staying):
        return [Change(demote=(own.member.id,), expected_index=facts.configuration_index)]
    return []


def staying_voters(facts: ClusterFacts) -> list[Presence]:
    """Return the other voters that run, and are not about to stop."""
    return [it for it in facts.found if it.member.id in facts.configuration.voters and not it.is_stopping]


def successors(facts: ClusterFacts) -> list[Presence]:
    """Return the learners that may take the vote of another member, first those with a disk."""
    configuration = facts.configuration
    # A replacement takes the seat of its own predecessor.
    spare = [each for each in configuration.learners if not predecessors(configuration, each)]
    willing = [each for each in facts.found if each.expected and each.may_vote and each.member.id in spare]
    return sorted(willing, key=lambda each: not each.has_disk)


def _durable_successors(facts: ClusterFacts) -> list[Presence]:
    return [each for each in successors(facts) if _is_as_durable(each, facts.own)]


def _exchanges(voter: NodeId, learners: Sequence[Presence]) -> list[Change]:
    # A promotion alone could enlarge the quorum, and the other voters would then depend on the learner.
    return [Change(promote=(each.member.id,), demote=(voter,)) for each in learners]


def _is_as_durable(other: Presence, own: Presence) -> bool:
    # Otherwise, stopping all members in turn would leave a majority of voters without data.
    return other.has_disk or not own.has_disk


def eviction(configuration: Configuration, gone: Collection[NodeId], voters: int) -> Eviction | None:
    """Return the change that drops one member that is gone, and leaves at least this many voters."""
    if len(configuration.ids) <= 2 and not configuration.removed:
        return None  # The leader would look as if it had always been alone, and yield to a caller.
    for member in configuration.members:
        is_spare = member.id in configuration.learners or len(configuration.voters) > voters
        if member.id in gone and is_spare:
            # This includes a lost voter, which may have returned with its data before it fell silent.
            return Eviction(remove=(member.id,))
    return None


def obstacle_to_return(configuration: Configuration, caller: Presence) -> str:
    """Return why a former member must not be added again, or ""."""
    removed = configuration.removed
    if caller.member.id in removed:
        return "it was removed"
    has_entries = caller.history is None or bool(caller.history.landmarks)  # Otherwise, it is as good as new.
    if has_entries and len(removed) >= REMOVED_MAX and caller.last_removed not in removed:
        return "it has been away for so long that its removal may have been forgotten"
    if any(member.name == caller.member.name for member in configuration.members):
        return "another member has its name"
    return ""


def is_replaced(committed: Configuration, caller: Presence, *, is_current: bool) -> bool:
    """Return whether a caller has the data of an ID whose name has passed to another one.

    Args:
        is_current: whether the configuration is the latest. An older one may have the caller's predecessor.
    """
    member, entry = caller.member, committed.member(caller.member.id)
    namesake = next((each for each in committed.members if each.name == member.name), None)
    if entry is None:
        return namesake is not None and (is_current or member.id in committed.removed)
    takes_slot_back = namesake is not None and namesake.peer_urls == member.peer_urls
    return is_current and is_lost_voter(entry) and not takes_slot_back
