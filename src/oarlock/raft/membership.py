"""Tracks the current configuration, and derives the next one from a change (dissertation, chapter 4).

The last configuration in the log is in effect, committed or not (4.1). A change consists of one or more
steps. Each step of a change is a configuration entry, which the leader appends once the previous step is
committed::

    at most one voter differs      C_old ───────────────────────────▶ C_new          (4.1)
    anything else                  C_old ──▶ C_old,new (joint) ─────▶ C_new          (4.3)
    a new member                   C_old ──▶ learner ──▶ caught up ──▶ voter         (4.2.1)

If only one voter differs, every majority of the old voters shares a member with every majority of the new
ones. In the joint phase, agreement needs a majority of the old voters and a majority of the new voters. A new
leader can finish the change, because the configuration in its log has everything that the next step needs:
`outgoing`, `demoted` and `joining`.

**Before any change, the leader must commit an entry of its own term** (an erratum to 4.1). Without that first
commit, two successive leaders could make different single-voter changes to the same configuration, each
unaware of the other's change. The two new configurations could then have majorities without a common member.
An entry committed in the current term proves that no other change is pending.
"""

from collections.abc import Callable, Iterable, Sequence

import msgspec

from oarlock.errors import DECODE_ERRORS, ChangeReason, ChangeRefused, UsageError, WireError, invariant
from oarlock.raft.types import (
    CONFIGURATION,
    NO_SNAPSHOT,
    Change,
    Configuration,
    Entry,
    EntryKind,
    Eviction,
    HardState,
    Index,
    Member,
    NodeId,
    Snapshot,
)

MEMBERS_MAX = 64
"""Maximum number of members. Each additional member adds load on the leader."""
PRIORITY_MAX = 1_000_000
"""Maximum leader priority of a member."""
REMOVED_MAX = 64
"""Number of removed members whose IDs are remembered."""

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Configuration)


def encode_configuration(configuration: Configuration) -> bytes:
    """Encode the data of a configuration entry."""
    # Initial members of all releases have to write the same first entry.
    fields = msgspec.structs.astuple(configuration)
    return _encoder.encode(fields if configuration.history else fields[:-1])


def decode_configuration(data: bytes) -> Configuration:
    """Decode the data of a configuration entry, or raise `WireError` if the data is invalid."""
    try:
        configuration = _decoder.decode(data)
    except DECODE_ERRORS as error:
        raise WireError(f"undecodable configuration: {error}") from None
    if problem := configuration.problem():
        raise WireError(f"invalid configuration: {problem}")
    return configuration


def bootstrap(configuration: Configuration) -> tuple[HardState, tuple[Entry, ...]]:
    """Return what each initial member stores before its first start: the configuration as entry 1 of term 1.

    All initial members must pass the same configuration. The members then start with identical logs, as if a
    leader of term 1 had replicated the entry.

    Raises:
        UsageError: the configuration is invalid or joint.
    """
    if problem := configuration.problem():
        raise UsageError(f"a cluster cannot start with this configuration: {problem}")
    if configuration.joint:
        raise UsageError("a cluster cannot start with a joint configuration")
    entry = Entry(1, 1, EntryKind.CONFIGURATION, encode_configuration(configuration))
    return HardState(term=1, commit_index=1), (entry,)


# ---- The steps of a change


def planned(
    configuration: Configuration, change: Change, caught_up: Callable[[NodeId], bool]
) -> Configuration:
    """Return the configuration that is the first step of a change.

    Args:
        configuration: the current configuration, which is not joint.
        caught_up: returns whether a learner has caught up with the leader's log.

    Raises:
        ChangeRefused: the change is invalid; `reason` identifies the rule.
    """
    invariant(not configuration.joint, "a change starts from a configuration that is not joint")
    _check_names(configuration, change)
    _check_ids(configuration, change, caught_up)
    voters = sorted({*configuration.voters, *change.promote} - {*change.demote, *change.remove})
    if not voters:
        raise ChangeRefused(ChangeReason.LAST_VOTER, "the last voter cannot be removed or demoted")
    arriving = [member.id for member in change.add]
    gone = {*change.promote, *change.remove}
    learners = [*(learner for learner in configuration.learners if learner not in gone), *arriving]
    joining = [node_id for node_id in configuration.joining if node_id not in gone]
    joint = len({*voters} ^ {*configuration.voters}) > 1
    # In the joint phase, removed and demoted voters still vote, as part of `outgoing`.
    staying = {*configuration.voters} if joint else set()
    if not joint:
        learners += change.demote
    removed = [node_id for node_id in change.remove if node_id not in staying]
    result = Configuration(
        voters=tuple(voters),
        outgoing=configuration.voters if joint else (),
        learners=tuple(sorted(learners)),
        members=_members(configuration, change, removed),
        demoted=tuple(sorted(change.demote)) if joint else (),
        joining=tuple(sorted(joining if change.learners else joining + arriving)),
        removed=_remember(configuration.removed, () if isinstance(change, Eviction) else removed),
        history=configuration.history or change.history,
    )
    invariant(result.problem() is None, f"a change led to an invalid configuration: {result.problem()}")
    return result


def after_joint(configuration: Configuration) -> Configuration:
    """Return C_new, which follows C_old,new once C_old,new is committed (4.3)."""
    invariant(configuration.joint, "only a joint configuration has a next step")
    staying = (*configuration.voters, *configuration.demoted)
    leaving = [node_id for node_id in configuration.outgoing if node_id not in staying]
    return Configuration(
        voters=configuration.voters,
        learners=tuple(sorted((*configuration.learners, *configuration.demoted))),
        members=tuple(member for member in configuration.members if member.id not in leaving),
        joining=configuration.joining,
        removed=_remember(configuration.removed, leaving),
        history=configuration.history,
    )


def without_others(configuration: Configuration, survivor: NodeId) -> Configuration:
    """Return the configuration for `--force-new-cluster`, in which only `survivor` remains."""
    others = [node_id for node_id in configuration.ids if node_id != survivor]
    removed = [node_id for node_id in configuration.removed if node_id != survivor]
    member = configuration.member(survivor) or Member(survivor, "")
    return Configuration(voters=(survivor,), members=(member,), removed=_remember(removed, others))


def _remember(removed: Sequence[NodeId], more: Iterable[NodeId]) -> tuple[NodeId, ...]:
    """Add the IDs in `more` to the list of removed members, and return the most recent part of the list."""
    return (*removed, *more)[-REMOVED_MAX:]


def _members(configuration: Configuration, change: Change, removed: Sequence[NodeId]) -> tuple[Member, ...]:
    if not (configuration.members or change.add or change.update):
        return ()
    # A configuration may have no `Member` values at all. Once one member has a name, every member gets one.
    members = {node_id: Member(node_id, "") for node_id in configuration.ids}
    members |= {member.id: member for member in (*configuration.members, *change.update, *change.add)}
    return tuple(members[node_id] for node_id in sorted(members) if node_id not in removed)


def _check_names(configuration: Configuration, change: Change) -> None:
    """Reject a change with an invalid priority, or with a name or peer URL that another member uses."""
    newcomers = (*change.add, *change.update)
    rewritten = {member.id for member in change.update}
    names: dict[str, NodeId] = {}
    urls: dict[str, NodeId] = {}
    others = [member for member in configuration.members if member.id not in rewritten]
    for member in newcomers:
        if not 0 <= member.priority <= PRIORITY_MAX:
            raise ChangeRefused(ChangeReason.INVALID, f"a priority must be from 0 to {PRIORITY_MAX}")
    for member in (*others, *newcomers):
        if member.name and names.setdefault(member.name, member.id) != member.id:
            raise ChangeRefused(
                ChangeReason.ALREADY_THERE, f"another member already has the name {member.name!r}"
            )
        for url in member.peer_urls:
            if urls.setdefault(url, member.id) != member.id:
                raise ChangeRefused(
                    ChangeReason.ALREADY_THERE, f"another member already has the peer URL {url}"
                )


def _check_ids(configuration: Configuration, change: Change, caught_up: Callable[[NodeId], bool]) -> None:
    """Reject a change that names unknown members, duplicates, or members in the wrong role."""
    arriving = [member.id for member in change.add]
    named = [*arriving, *change.promote, *change.demote, *change.remove]
    if not (named or change.update or change.history):
        raise ChangeRefused(ChangeReason.INVALID, "the change is empty")
    if len({*named}) < len(named):
        raise ChangeRefused(ChangeReason.INVALID, "the change names a member more than once")
    present = {*configuration.ids}
    for node_id in arriving:
        if not 0 < node_id < 1 << 64:
            raise ChangeRefused(ChangeReason.INVALID, f"invalid member ID {node_id}")
        if node_id in present:
            raise ChangeRefused(ChangeReason.ALREADY_THERE, f"{node_id:x} is already a member")
        if node_id in configuration.removed:
            raise ChangeRefused(ChangeReason.WAS_REMOVED, f"{node_id:x} was removed: use a new ID")
    if len(present) + len(arriving) > MEMBERS_MAX:
        raise ChangeRefused(ChangeReason.INVALID, f"a cluster can have at most {MEMBERS_MAX} members")
    for node_id in (*change.promote, *change.demote, *change.remove, *(each.id for each in change.update)):
        if node_id not in present:
            if node_id in configuration.removed:
                raise ChangeRefused(ChangeReason.WAS_REMOVED, f"{node_id:x} was already removed")
            raise ChangeRefused(ChangeReason.NOT_FOUND, f"{node_id:x} is not a member")
    for node_id in change.promote:
        if node_id not in configuration.learners:
            raise ChangeRefused(ChangeReason.NOT_A_LEARNER, f"{node_id:x} is not a learner")
        if not caught_up(node_id):
            raise ChangeRefused(
                ChangeReason.NOT_CAUGHT_UP, f"{node_id:x} has not caught up with the leader yet"
            )
    for node_id in change.demote:
        if node_id not in configuration.voters:
            raise ChangeRefused(ChangeReason.INVALID, f"{node_id:x} is already a learner")


# ---- The configuration in effect


class ConfigurationHistory:
    """The configurations in a member's log, of which the last one is in effect.

    If a truncation removes the last configuration, the previous one takes effect again.
    """

    def __init__(self, snapshot: Snapshot = NO_SNAPSHOT) -> None:
        self._stack: list[tuple[Index, Configuration]]
        """Pairs of index and configuration, starting with the configuration in effect at the log's base."""
        self.restarted(snapshot)

    @property
    def current(self) -> Configuration:
        """The configuration in effect."""
        return self._stack[-1][1]

    @property
    def index(self) -> Index:
        """Index of the current configuration in the log, or 0 if there is none."""
        return self._stack[-1][0]

    def at(self, index: Index) -> tuple[Index, Configuration]:
        """Return the configuration that is in effect at `index`, as (entry index, configuration)."""
        return next(
            (at, each) for at, each in reversed(self._stack) if at <= index or at == self._stack[0][0]
        )

    def appended(self, entries: Iterable[Entry]) -> bool:
        """Record appended entries. Return whether the configuration changed."""
        changed = False
        for entry in entries:
            if entry.kind is CONFIGURATION:
                invariant(entry.index > self.index, "configurations are appended in order of index")
                self._stack.append((entry.index, decode_configuration(entry.data)))
                changed = True
        return changed

    def truncated(self, index: Index) -> bool:
        """Forget the configurations from `index` on. Return whether the configuration changed."""
        before = self.index
        while len(self._stack) > 1 and self._stack[-1][0] >= index:
            self._stack.pop()
        return self.index != before

    def compacted(self, index: Index) -> None:
        """Forget the configurations that were replaced before `index`, the new base of the log."""
        while len(self._stack) > 1 and self._stack[1][0] <= index:
            del self._stack[0]

    def restarted(self, snapshot: Snapshot) -> None:
        """Reset to the configuration of a snapshot that replaced the log."""
        self._stack = [(snapshot.configuration_index, snapshot.configuration)]
