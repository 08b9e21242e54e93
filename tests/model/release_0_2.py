"""The rules of release 0.2 (commit 550fb64b) that have changed since. Each docstring names the original."""

from __future__ import annotations

from oarlock.node import rules
from oarlock.node.rules import HandshakeParty, HistoryRelation, LossCause, Standing
from oarlock.wire.handshake import Hello, Origin
from tests.model.members import Context, Members
from tests.model.world import Config, Disk


class PreviousMembers(Members):
    """The behaviour of members of release 0.2."""

    recovers_sole_member = False
    rejection_cuts_member = True
    lasting = (LossCause.SUPERSEDED,)

    def move(self, config: Config, own: int, given: tuple[int, ...]) -> None:
        """`PeerAddresses` only adds the given addresses to the stored ones."""

    def notices_twin(self, context: Context) -> bool:
        return False

    def admits(self, caller: Hello, known: bool) -> bool:
        return True

    def standing(self, disk: Disk, context: Context) -> Standing:
        """Any member without a leader counts as isolated."""
        return super().standing(disk, context)._replace(isolated=not context.led)

    def yields_to_caller(self, own: Standing, caller: Hello, relation: HistoryRelation) -> LossCause | None:
        """`Admission._on_hello`."""
        peer = HandshakeParty(caller.sender, caller.history)
        return None if caller.incarnation else _yields_to(own, peer, caller.has_leader)

    def yields_to_peer(self, own: Standing, peer: Disk, added: bool) -> LossCause | None:
        """`Admission.review`."""
        return None if own.alone else _yields_to(own, self.side(peer), False)


def _yields_to(own: Standing, peer: HandshakeParty, has_leader: bool) -> LossCause | None:
    """`Admission._yield_to` and `rules.yields_to`."""
    ours, theirs = own.history, peer.history
    if rules.relation(HandshakeParty(own.member, ours), peer, known=True) is not HistoryRelation.OTHER:
        return LossCause.SPLIT if own.alone else None
    if rules.supersedes(theirs, ours):
        return LossCause.SUPERSEDED if own.isolated else None
    if ours.origin != Origin.BOOTSTRAP:
        return None
    same_name = ours.cluster_id == theirs.cluster_id
    incarnation = dict(theirs.incarnations).get(own.member)
    renamed = incarnation is not None and theirs.origin in (Origin.RESTORE, Origin.RECOVERY)
    if own.alone:
        return LossCause.SPLIT if same_name or (incarnation and has_leader) else None
    return LossCause.EMPTY if own.empty and theirs.landmarks and (same_name or renamed) else None
