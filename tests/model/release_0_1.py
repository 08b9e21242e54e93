"""The rules of release 0.1 (commit b0107f85), which show that the model check can find real faults.

That release made these decisions inside its transport and its storage, so they are restated here. Each
docstring names the original.
"""

from __future__ import annotations

from types import MappingProxyType

from oarlock.node.high_water_marks import HighWaterMark
from oarlock.node.rules import (
    HandshakeParty,
    HistoryRelation,
    LogPosition,
    LossCause,
    RecoveryAction,
    Standing,
)
from oarlock.wire.handshake import Hello, History
from tests.model.handshake import Context
from tests.model.release_0_2 import PreviousMembers
from tests.model.world import Disk, Member


class OldMembers(PreviousMembers):
    """The behaviour of members of release 0.1."""

    names_histories = False
    restore_disarms_flag = False
    directory_rules = MappingProxyType(
        {
            # `lost_data.give_up` writes LOST for every cause.
            "is_stored": lambda cause, can_reopen=True: True,
            # `server.identity.identify` never opens a directory that has LOST.
            "still_applies": lambda cause, mark, own, was_open: True,
            # `Successions.answer` only looks at the address.
            "history_to_rejoin": lambda cause, own: None,
        }
    )

    def meet(self, member: Member, peer: Member) -> Member:
        """A `Hello` has no history."""
        return member

    def earlier_rules(self, caller: Disk, listener: Disk, calling: Context, listening: Context) -> dict:
        same = caller.history.cluster_id == listener.history.cluster_id

        def relation(own: HandshakeParty, peer: HandshakeParty, known: bool) -> HistoryRelation:
            """`Introductions.refusal` compares only the cluster IDs."""
            return HistoryRelation.SAME if same else HistoryRelation.OTHER

        def yields_to_peer(own: Standing, theirs: History, added: bool) -> LossCause | None:
            """`Introductions.refusal` says that a removed ID of another cluster is superseded."""
            removed = own.member in listener.config.removed
            return LossCause.SUPERSEDED if not same and not calling.led and removed else None

        def yields_to_caller(own: Standing, hello: Hello, relation: HistoryRelation) -> LossCause | None:
            """`Founding._check_caller` only hears of callers that expect this member's ID."""
            expected = same and hello.to == own.member and not hello.incarnation
            return LossCause.SPLIT if expected and own.alone else None

        def is_stale(own: LogPosition, mark: HighWaterMark) -> bool:
            """`memories.is_old_copy`."""
            return (own.term, own.last_index) < (mark.term, mark.index)

        changed = (relation, yields_to_peer, yields_to_caller, is_stale)
        return (
            super().earlier_rules(caller, listener, calling, listening)
            | {each.__name__: each for each in changed}
            | {"merged": lambda own, peer: own.history}
        )

    def remedy(self, rebuilt: bool, damaged: bool, entry: int) -> RecoveryAction:
        """`Healing` gives the data up after any second failure."""
        return RecoveryAction.REPLACE if rebuilt else RecoveryAction.REBUILD

    def move_to_quarantine(self, member: Member) -> tuple[tuple[LossCause, Disk], ...]:
        """`lost_data.remove_lost_data` deletes the data."""
        return ()
