"""The rules of release 0.1 (commit b0107f85), which show that the model check can find real faults.

That release made these decisions inside its transport and its storage, so they are restated here. Each
docstring names the original.
"""

from __future__ import annotations

from oarlock.node.high_water_marks import HighWaterMark
from oarlock.node.rules import HistoryRelation, LogPosition, LossCause, RecoveryAction
from oarlock.wire.handshake import History
from tests.model.members import Members, is_alone
from tests.model.world import Disk, Member


class OldMembers(Members):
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

    def give_way(self, member: Member, led: bool, peer: Disk, peer_led: bool, *, called: bool) -> Member:
        """`Introductions.refusal` says that a removed ID of another cluster is superseded."""
        other = self.relation(member.disk, peer) is HistoryRelation.OTHER
        if other and not called and not led and member.disk.member in peer.config.removed:
            return self.suspect(member, LossCause.SUPERSEDED)
        return member

    def knows_no_caller(self, disk: Disk, directed: bool) -> bool:
        """`Founding._check_caller` only hears of callers that expect this member's ID."""
        return directed and is_alone(disk)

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
