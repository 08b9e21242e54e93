"""The verdicts of the consistency check, as pure functions: which member is wrong, and who is right.

Raft gives all members the same log, but their states can still differ: a command may not be deterministic, or
may have been edited while no build was in force. So members exchange a checksum of each result, and from time
to time a checksum of each part of the state at one index. Each member judges only itself.

A member is *outvoted* if a quorum of the voters agrees on another checksum than its own. Learners are
compared too, but do not count towards a quorum. An outvoted result makes a member *suspect* until its state
has been compared. With an outvoted state, it halts, puts that state into quarantine, and loads the snapshot
of a *source*: a member of the quorum that is itself outvoted in nothing. A checksum is *disputed* if its
values differ and no quorum agrees on one. It also counts as disputed if there is no source, because all
members would then halt, and wait for each other.

A repair overwrites a state, and a diagnosis can be wrong on all members at once. So the invariant is that
**a member gives up its state only for that of a quorum, or to end a dispute that a deployment explains**. Any
other dispute is only reported. Checksums are no evidence if correct members may differ in them, as they do in
their caches: see `comparable_sums` and `may_judge`.

A deployment without a build in force may leave no quorum, because each member has run the new code since its
own restart. While it goes on, the members follow the *eldest*, which has run that code longest
(`member_to_adopt_from`). Once all voters have the same source files, they follow the state that the most
voters have (`final_source`). A deployment is *unsettled* from the time that any member's code changes, until
this member has taken another's state, or has seen all members agree. Afterwards, it explains no dispute.

`oarlock.library.consistency.replica_check` collects the checksums, and acts on these rules.
"""

from array import array
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from oarlock.library.consistency.checksum_messages import ResultChecksums, StateChecksums
from oarlock.library.versions.code_rules import is_quorum
from oarlock.machine.fingerprints import Fingerprints, conflict, first_conflict
from oarlock.machine.snapshots.state_sums import BYTES, LIVE, ParsedSums, SumKey, comparable, parse_key
from oarlock.machine.versions import BUILT_IN
from oarlock.raft.types import Configuration, NodeId
from oarlock.runtime.divergence import Verdict, agreed_value, judge
from oarlock.runtime.status import Difference

Checksums = Mapping[NodeId, int]
"""One checksum of each member that has reported it."""


def majority(configuration: Configuration, checksums: Checksums) -> list[NodeId]:
    """Return the members that have the checksum on which a quorum agrees; none if there is no such quorum."""
    agreed = agreed_value(configuration, checksums)
    return [member for member, checksum in checksums.items() if checksum == agreed]


# ---- Results


@dataclass(frozen=True)
class ResultVerdict:
    """The verdict on one member, at the first index at which another member has a different result."""

    verdict: Verdict
    index: int
    checksums: Checksums


def judge_results(
    configuration: Configuration,
    member: NodeId,
    own: Fingerprints,
    received: Mapping[NodeId, Collection[ResultChecksums]],
    after: int,
) -> ResultVerdict | None:
    """Compare a member's results above the index `after` with those of others. None: they are all equal."""
    conflicts = (_first_conflict(own, each, after) for messages in received.values() for each in messages)
    index = min((each for each in conflicts if each is not None), default=None)
    if index is None:
        return None
    [ours] = array("I", own.between(index, index) or b"")
    checksums = {member: ours}
    for sender, messages in received.items():
        for message in messages:
            if message.first <= index <= message.last:
                [theirs] = array("I", message.between(index, index))
                # Results of different types cannot be compared, so they count as equal.
                checksums[sender] = theirs if conflict(ours, theirs) else ours
    return ResultVerdict(judge(configuration, member, checksums), index, checksums)


def _first_conflict(own: Fingerprints, theirs: ResultChecksums, after: int) -> int | None:
    first, last = max(theirs.first, own.first, after + 1), min(theirs.last, own.last)
    place = first_conflict(own.between(first, last) or b"", theirs.between(first, last))
    return None if place is None else first + place


# ---- States


class StateVerdict(NamedTuple):
    """The verdict on one member's state at one index."""

    verdict: Verdict
    """WRONG if any checksum is, or else DISPUTED if any is. RIGHT needs a quorum for every part."""
    differing: list[SumKey]
    """The member's checksums for which some other member has a different value."""
    sources: list[NodeId]
    """If the verdict is WRONG, the members whose state may replace this member's."""
    mismatch: Checksums | None
    """The values of the first differing checksum, unless it is too early to report them."""


def comparable_sums(
    stated: Mapping[NodeId, ParsedSums], renumbered: Collection[NodeId]
) -> dict[NodeId, ParsedSums]:
    """Reduce the members' checksums to those in which a difference means that the states differ.

    Args:
        renumbered: The members in `stated` that number enum members or fields differently. With one of them,
            equal bytes do not mean equal states, and different bytes do not mean different states.
    """

    def counts(member: NodeId, key: SumKey) -> bool:
        if not renumbered or key.part.startswith(BUILT_IN):
            return True
        if key.column is not None:
            return key.column != BYTES
        # The other members still compare a part as a whole if one of them has no columns for it.
        has_columns = all(SumKey(key.part, BYTES) in sums for sums in stated.values())
        return member not in renumbered and not has_columns

    kept = {
        member: {key: each for key, each in sums.items() if counts(member, key)}
        for member, sums in stated.items()
    }
    return comparable(kept, ordered=False)


def may_judge(stated: Iterable[ParsedSums], difference: Difference | None) -> bool:
    """Whether the checksums of some states are evidence, given the difference that is already known.

    The checksums of a class without snapshots include its caches, in which correct members may differ. They
    therefore count only once results have differed.
    """
    has_caches = any(parse_key(LIVE) in sums for sums in stated)
    return not has_caches or (difference is not None and not difference.settled)


def judge_state(
    configuration: Configuration, member: NodeId, stated: Mapping[NodeId, ParsedSums], *, expects_more: bool
) -> StateVerdict:
    """Compare a member's state with those of others, checksum by checksum.

    A member is wrong if a quorum agrees on another value for one of its checksums, and if a member of that
    quorum is itself outvoted in none.

    Args:
        stated: The comparable checksums of the members that have reported, including `member`.
        expects_more: Whether another voter is about to report, and may settle a dispute.
    """
    by_key = {
        key: {each: sums[key] for each, sums in stated.items() if key in sums} for key in stated[member]
    }
    differing = [key for key, checksums in by_key.items() if len(set(checksums.values())) > 1]
    outvoted = _outvoted(configuration, by_key.values())
    verdicts: set[Verdict] = set()
    sources: list[NodeId] = []
    mismatch = None
    for key, checksums in by_key.items():
        verdict = judge(configuration, member, checksums)
        if verdict is Verdict.WRONG:
            if sound := [each for each in majority(configuration, checksums) if each not in outvoted]:
                sources = sound
            else:
                # Each member is wrong in some checksum. If all halted, they would wait for each other.
                verdict = Verdict.DISPUTED
        verdicts.add(verdict)
        if mismatch is None and key in differing and not (verdict is Verdict.DISPUTED and expects_more):
            mismatch = checksums
    overall = _overall(verdicts, is_covered=_is_covered(configuration, member, stated))
    return StateVerdict(overall, differing, sources, mismatch)


def _outvoted(configuration: Configuration, all_checksums: Iterable[Checksums]) -> set[NodeId]:
    """Return the members that differ from a quorum in some checksum."""
    return {
        member
        for checksums in all_checksums
        for member in checksums
        if judge(configuration, member, checksums) is Verdict.WRONG
    }


def _overall(verdicts: set[Verdict], *, is_covered: bool) -> Verdict:
    if Verdict.WRONG in verdicts:
        return Verdict.WRONG
    if Verdict.DISPUTED in verdicts:
        return Verdict.DISPUTED
    return Verdict.RIGHT if Verdict.RIGHT in verdicts and is_covered else Verdict.UNCONFIRMED


def _is_covered(configuration: Configuration, member: NodeId, stated: Mapping[NodeId, ParsedSums]) -> bool:
    """Whether a quorum has a checksum in common with a member for each part that both have."""
    own = stated[member]

    def covers(sums: ParsedSums) -> bool:
        common_parts = {key.part for key in own} & {key.part for key in sums}
        return common_parts == {key.part for key in own if key in sums}

    return bool(agreed_value(configuration, {each: covers(sums) for each, sums in stated.items()}))


def is_lasting_dispute(
    configuration: Configuration, stated: Mapping[NodeId, ParsedSums], latest: Mapping[NodeId, StateChecksums]
) -> bool:
    """Whether neither a voter that has yet to report, nor the end of a deployment, can settle a dispute."""
    if not stated.keys() >= set(configuration.voters):
        return False
    is_deploying = any(latest[each].deployed.is_unsettled for each in stated)
    return not is_deploying and len({latest[each].sources for each in stated}) == 1


# ---- Repairs


def repair_sources(
    configuration: Configuration,
    chosen: Sequence[NodeId],
    usable: Collection[NodeId],
    running: Sequence[NodeId],
) -> list[NodeId]:
    """Return the members that an outvoted member asks for their state now; none if it has to wait.

    Args:
        chosen: The sources that the verdict has named. They may have been replaced since.
        usable: The other members that are connected, and not suspect.
        running: The other members that are not halted, and whose state this member can read.
    """
    if remaining := [each for each in chosen if each in usable]:
        return remaining
    others = [each for each in running if each in usable]
    return others if is_quorum(configuration, others) else []


# ---- Deployments


def is_deployment_finished(
    configuration: Configuration, member: NodeId, latest: Mapping[NodeId, StateChecksums]
) -> bool:
    """Whether all voters have reported, and run a member's code."""
    return all(
        each in latest and latest[each].sources == latest[member].sources for each in configuration.voters
    )


def final_source(
    configuration: Configuration,
    member: NodeId,
    stated: Mapping[NodeId, ParsedSums],
    differing: Sequence[SumKey],
    latest: Mapping[NodeId, StateChecksums],
) -> NodeId | None:
    """Return whose state a member takes in a dispute after a finished deployment; None if it keeps its own.

    The state of the most voters wins, so the choice stays the same once one of them has followed it. In a
    tie, the state of the *eldest* wins, which has run the present code longest.
    """
    deployed = {each: latest[each].deployed for each in stated}
    if not (deployed[member].is_unsettled and any(each.may_differ for each in deployed.values())):
        return None  # A command is not deterministic, so the members would soon differ again.
    values = {each: tuple(stated[each].get(key) for key in differing) for each in stated}
    votes = Counter(values[each] for each in configuration.voters)
    source = min(configuration.voters, key=lambda each: (-votes[values[each]], deployed[each].since, each))
    return source if values[source] != values[member] else None


def has_final_state(
    configuration: Configuration,
    member: NodeId,
    stated: Mapping[NodeId, ParsedSums],
    differing: Sequence[SumKey],
    latest: Mapping[NodeId, StateChecksums],
) -> bool:
    """Whether a deployment is finished, and `final_source` tells some voter to take a member's state."""
    if not is_deployment_finished(configuration, member, latest):
        return False
    for voter in configuration.voters:
        if (source := final_source(configuration, voter, stated, differing, latest)) is not None:
            return all(stated[source].get(key) == stated[member].get(key) for key in differing)
    return False


def member_to_adopt_from(
    configuration: Configuration,
    member: NodeId,
    stated: Mapping[NodeId, ParsedSums],
    differing: Sequence[SumKey],
    latest: Mapping[NodeId, StateChecksums],
    added: Collection[str],
) -> NodeId | None:
    """Return whose state a member takes in a dispute during a deployment; None if it keeps its own.

    A deployment leaves no majority, because each member has run the new code since its own restart. If the
    deployment explains the dispute, the members follow the *eldest*, which has run the new code longest.

    Args:
        differing: The checksums that are disputed.
        latest: The latest message of each member in `stated`, which describes its code.
        added: The names of the parts and fields that the deployment has added on `member`.
    """
    if not stated.keys() >= set(configuration.voters):
        return None  # A voter that is down may complete a majority, which counts for more than age.
    if not latest[member].since:
        return None  # This member has not just been deployed.
    values = {
        each: [stated[each].get(key) for key in differing]
        for each in sorted(stated)
        if latest[each].schema == latest[member].schema
    }
    eldest = min((each for each in values if latest[each].since), key=lambda each: latest[each].since)
    if any(values[each] != values[eldest] for each in values if not latest[each].since):
        return None  # A member that has restarted again does not know its age, and may be the eldest.
    is_explained = latest[eldest].ran_new_logic or all(_is_added(key, added) for key in differing)
    return eldest if is_explained and values[eldest] != values[member] else None


def _is_added(key: SumKey, added: Collection[str]) -> bool:
    """Whether a checksum covers an added part or field. A snapshot may name `_total` as `total`."""
    names = {name.lstrip("_") for name in key.path.split(".")}
    return any(name.lstrip("_") in names for name in added)
