"""The leader's side of a membership change: validate it, take each step, and notify removed members.

`membership` derives the configurations, and this module decides when each one is appended: as soon as the
previous one is committed, never earlier (dissertation 4.1, 4.3). The next step of a change depends only on
the configuration in the log, so a new leader continues where the previous one stopped.
"""

import math
from typing import TYPE_CHECKING

from oarlock.errors import ChangeReason, ChangeRefused
from oarlock.raft import log_changes, transfer
from oarlock.raft.leader_state import leading_of, responsive, timestamp
from oarlock.raft.membership import after_joint, encode_configuration, planned
from oarlock.raft.messages import TimeoutNow
from oarlock.raft.progress import Progress, ProgressState
from oarlock.raft.quorum import majority
from oarlock.raft.reasons import Reason
from oarlock.raft.types import NOBODY, Change, Configuration, Entry, EntryKind, Index, NodeId

if TYPE_CHECKING:
    from oarlock.raft.raft import Raft


def change(raft: Raft, requested: Change) -> Index:
    """Append the configuration that follows from a requested change, or raise `ChangeRefused`."""
    if requested.expected_index not in (0, raft.configuration_index):
        raise ChangeRefused(
            ChangeReason.OUTDATED,
            f"the configuration changed at index {raft.configuration_index}, "
            f"after {requested.expected_index}",
        )
    leading = leading_of(raft)
    if leading.transfer is not None:  # the target would have to wait for another entry (3.10)
        raise ChangeRefused(
            ChangeReason.IN_PROGRESS, f"the leader is handing over to {leading.transfer.target:x}"
        )
    if raft.commit_index < leading.first_index:
        raise ChangeRefused(ChangeReason.IN_PROGRESS, "the leader has not committed an entry of its term yet")
    if raft.configuration_index > raft.commit_index or raft.configuration.joint:
        raise ChangeRefused(ChangeReason.IN_PROGRESS, "another membership change is in progress")
    return _append(raft, _next_configuration(raft, requested))


def check_change(raft: Raft, requested: Change) -> None:
    """Raise `ChangeRefused` if a change is invalid or dangerous in the present configuration."""
    if not raft.configuration.joint:
        _next_configuration(raft, requested)


def _next_configuration(raft: Raft, requested: Change) -> Configuration:
    configuration = planned(raft.configuration, requested, lambda learner: _keeps_up(raft, learner))
    if raft.config.strict_reconfiguration and {*configuration.voters} != {*raft.configuration.voters}:
        _check_quorum(raft, configuration)
    return configuration


def track_new_members(raft: Raft) -> None:
    """Start replicating to new members. Keep tracking removed members until they learn of their removal."""
    leading = leading_of(raft)
    leading.reconfiguring = True
    next_index = raft.log.last_index + 1
    for peer in raft.configuration.ids:
        if peer != raft.id and peer not in leading.progress:
            leading.progress[peer] = Progress(next_index, raft.now)
    leading.progress = {peer: leading.progress[peer] for peer in sorted(leading.progress)}


def _settled(raft: Raft) -> bool:
    """Whether the committed configuration needs no further step, and all removed members were notified."""
    configuration = raft.configuration
    return (
        not configuration.joint
        and not configuration.joining
        and configuration.is_voter(raft.id)
        and len(leading_of(raft).progress) == len(configuration.ids) - 1
    )


def advance(raft: Raft) -> None:
    """Take the next step of a membership change, if the current configuration is committed."""
    if raft.configuration_index > raft.commit_index or raft.commit_index < leading_of(raft).first_index:
        return
    configuration = raft.configuration
    if configuration.joint:
        _append(raft, after_joint(configuration))
        return
    for peer, progress in leading_of(raft).progress.items():
        if peer not in configuration.ids:
            progress.leaving_until = min(progress.leaving_until, raft.now + raft.config.election_timeout)
    if not configuration.is_voter(raft.id):
        _step_down(raft)
        return
    leading_of(raft).reconfiguring = not _settled(raft)
    ready = tuple(node_id for node_id in configuration.joining if _keeps_up(raft, node_id))
    if ready:
        # One at a time, so that no joint phase is needed (4.1). The next follows when this one is committed.
        _append(raft, planned(configuration, Change(promote=ready[:1]), lambda learner: True))


def check_learner(raft: Raft, peer: NodeId, progress: Progress) -> None:
    """Measure how fast a learner catches up, and promote it if it is ready (4.2.1)."""
    if peer in raft.configuration.learners:
        progress.catch_up.acknowledged(
            progress.match_index, raft.log.last_index, raft.now, raft.config.election_timeout
        )
        if peer in raft.configuration.joining:
            advance(raft)


def forget_removed(raft: Raft) -> None:
    """Stop replicating to removed members once they have learned that their removal is committed (4.2.2)."""
    progress = leading_of(raft).progress
    for peer in [peer for peer, each in progress.items() if _removal_known(raft, each)]:
        del progress[peer]


def _removal_known(raft: Raft, progress: Progress) -> bool:
    """Whether a removed follower has learned of its removal, or the time to notify it has run out."""
    if progress.leaving_until == math.inf:
        return False
    return raft.now >= progress.leaving_until or (
        progress.state is ProgressState.REPLICATE
        and progress.match_index >= raft.configuration_index
        and progress.commit_sent >= raft.configuration_index
    )


def _append(raft: Raft, configuration: Configuration) -> Index:
    """Append a configuration, which takes effect immediately, and return its index."""
    index = raft.log.last_index + 1
    data = encode_configuration(configuration)
    leading_of(raft).uncommitted_bytes += len(data)
    log_changes.append(raft, (Entry(index, raft.term, EntryKind.CONFIGURATION, data, timestamp(raft)),))
    return index


def _keeps_up(raft: Raft, learner: NodeId) -> bool:
    """Whether a learner has caught up, so that it can become a voter."""
    progress = leading_of(raft).progress.get(learner)
    return (
        progress is not None
        and progress.state is ProgressState.REPLICATE
        and progress.catch_up.keeps_up(progress.match_index, raft.now, raft.config.election_timeout)
    )


def _check_quorum(raft: Raft, configuration: Configuration) -> None:
    """Reject a change that would leave no responsive quorum, so that a mistake does not stop the cluster."""
    progress = leading_of(raft).progress
    responding = [
        voter
        for voter in configuration.voters
        if voter == raft.id or (voter in progress and responsive(raft, progress[voter]))
    ]
    needed = majority(len(configuration.voters))
    if len(responding) < needed:
        raise ChangeRefused(
            ChangeReason.NO_QUORUM,
            f"only {len(responding)} of the {len(configuration.voters)} voters after this change respond, "
            f"and {needed} are needed",
        )


def _step_down(raft: Raft) -> None:
    """Step down because this leader is no longer a voter, and tell the best successor to campaign (4.2.2)."""
    target = transfer.best_target(raft)
    if target != NOBODY:
        leading_of(raft).lease_given_up = True
        raft.send(TimeoutNow(term=raft.term, sender=raft.id, to=target))
    raft.become_follower(raft.term, NOBODY, Reason.NOT_A_VOTER)
