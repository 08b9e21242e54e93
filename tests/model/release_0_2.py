"""The rules of release 0.2 (commit 550fb64b) that have changed since. Each docstring names the original."""

from __future__ import annotations

from oarlock.node import rules
from oarlock.node.rules import HandshakeParty, HistoryRelation, LossCause, Standing
from oarlock.wire.handshake import Hello, History, Origin
from tests.model.handshake import Context, Process
from tests.model.members import Members, Settled
from tests.model.world import Config, Disk, Member


class PreviousMembers(Members):
    """The behaviour of members of release 0.2."""

    recovers_sole_member = False
    rejection_cuts_member = True
    lasting = (LossCause.SUPERSEDED,)

    def settle(self, given: tuple[int, ...], settled: Settled | None, committed: Config) -> Settled:
        """`PeerAddresses` dials all given addresses."""
        return ()

    def has_moved(
        self, config: Config, committed: Config, own: int, given: tuple[int, ...], settled: Settled
    ) -> bool:
        """`PeerAddresses` only adds the given addresses to the stored ones."""
        return False

    def is_advised(self, disk: Disk, leader: Disk) -> bool:
        """`doctor._membership` only reports members that know of their removal."""
        return False

    def _process(self, member: Member, context: Context) -> Process:
        """A `Hello` does not tell two processes apart, and no member pauses."""
        return super()._process(member, context._replace(twin=False, pauses=False))

    def earlier_rules(self, caller: Disk, listener: Disk, calling: Context, listening: Context) -> dict:
        def yields_to_caller(own: Standing, hello: Hello, relation: HistoryRelation) -> LossCause | None:
            """`Admission._on_hello`."""
            peer = HandshakeParty(hello.sender, hello.history)
            return None if hello.incarnation else _yields_to(own, listening.led, peer, hello.has_leader)

        def yields_to_peer(own: Standing, theirs: History, added: bool) -> LossCause | None:
            """`Admission.review`."""
            return (
                None
                if own.alone
                else _yields_to(own, calling.led, HandshakeParty(listener.member, theirs), False)
            )

        return {
            "admits": lambda hello, known: True,
            "needs_no_op": lambda leader, theirs: False,
            "yields_to_caller": yields_to_caller,
            "yields_to_peer": yields_to_peer,
        }


def _yields_to(own: Standing, led: bool, peer: HandshakeParty, has_leader: bool) -> LossCause | None:
    """`Admission._yield_to` and `rules.yields_to`."""
    ours, theirs = own.history, peer.history
    if rules.relation(HandshakeParty(own.member, ours), peer, known=True) is not HistoryRelation.OTHER:
        return LossCause.SPLIT if own.alone else None
    if rules.supersedes(theirs, ours):
        return None if led else LossCause.SUPERSEDED
    if ours.origin != Origin.BOOTSTRAP:
        return None
    same_name = ours.cluster_id == theirs.cluster_id
    incarnation = dict(theirs.incarnations).get(own.member)
    renamed = incarnation is not None and theirs.origin in (Origin.RESTORE, Origin.RECOVERY)
    if own.alone:
        return LossCause.SPLIT if same_name or (incarnation and has_leader) else None
    return LossCause.EMPTY if own.empty and theirs.landmarks and (same_name or renamed) else None
