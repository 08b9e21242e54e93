"""The rules of release 0.1 (commit b0107f85), which show that the model check can find real faults.

That release made these decisions inside its transport and its storage, so they are restated here. Each
docstring names the original.
"""

from __future__ import annotations

from oarlock.node.high_water_marks import HighWaterMark
from oarlock.node.rules import HistoryRelation, LogPosition, LossCause, RecoveryAction, Standing
from oarlock.wire.handshake import Hello, History
from tests.model.release_0_2 import PreviousMembers
from tests.model.world import Disk, Member


class OldMembers(PreviousMembers):
    """The behaviour of members of release 0.1."""

    names_histories = False
    restore_disarms_flag = False

    def relation(self, own: Disk, peer: Disk) -> HistoryRelation:
        """`Introductions.refusal` compares only the cluster IDs."""
        return (
            HistoryRelation.SAME
            if own.history.cluster_id == peer.history.cluster_id
            else HistoryRelation.OTHER
        )

    def meet(self, member: Member, peer: Member) -> Member:
        """A `Hello` has no history."""
        return member

    def yields_to_peer(self, own: Standing, peer: Disk, added: bool) -> LossCause | None:
        """`Introductions.refusal` says that a removed ID of another cluster is superseded."""
        other = own.history.cluster_id != peer.history.cluster_id
        return LossCause.SUPERSEDED if other and own.isolated and own.member in peer.config.removed else None

    def yields_to_caller(self, own: Standing, caller: Hello, relation: HistoryRelation) -> LossCause | None:
        """`Founding._check_caller` only hears of callers that expect this member's ID."""
        expected = relation is HistoryRelation.SAME and caller.to == own.member and not caller.incarnation
        return LossCause.SPLIT if expected and own.alone else None

    def is_stale(self, own: LogPosition, mark: HighWaterMark) -> bool:
        """`memories.is_old_copy`."""
        return (own.term, own.last_index) < (mark.term, mark.index)

    def is_proven(self, cause: LossCause) -> bool:
        """`lost_data.give_up` writes LOST for every cause."""
        return True

    def still_applies(self, cause: LossCause, mark: HighWaterMark, own: LogPosition | None) -> bool:
        """`server.identity.identify` never opens a directory that has LOST."""
        return True

    def remedy(self, rebuilt: bool, damaged: bool, entry: int) -> RecoveryAction:
        """`Healing` gives the data up after any second failure."""
        return RecoveryAction.REPLACE if rebuilt else RecoveryAction.REBUILD

    def may_replace(self, cluster: History, cause: LossCause, own: History | None) -> bool:
        """`Successions.answer` only looks at the address."""
        return True

    def move_to_quarantine(self, member: Member) -> tuple[tuple[LossCause, Disk], ...]:
        """`lost_data.remove_lost_data` deletes the data."""
        return ()
