"""Names that earlier releases have exported, and that Oarlock itself does not use."""

from __future__ import annotations

from typing import TypeVar

from msgspec.structs import replace

from oarlock.node.history import HistoryTracker
from oarlock.node.ports import NodeTransport
from oarlock.node.vetting import Vetting
from oarlock.raft import Configuration
from oarlock.storage import Incarnations
from oarlock.transport.joining import member_for
from oarlock.wire.handshake import Hello, HelloAccepted, HelloRejected, History, Join, JoinResponse

M = TypeVar("M", bound=Hello | HelloAccepted | HelloRejected)


class Founding(Vetting):
    """`oarlock.transport.Founding`: vetting for members that are assembled by hand, without a history."""

    def __init__(
        self,
        record: Incarnations,
        transport: NodeTransport,
        *,
        patience: float = 0.5,
        skip: bool = False,
        history: HistoryTracker | None = None,
        peer_urls: tuple[str, ...] = (),
        joined: bool = False,
    ) -> None:
        blank = History(transport.handshaker.cluster_id)
        self._assumed: History | None = blank
        history = history or HistoryTracker(transport.node_id, blank)
        super().__init__(record, transport, history, patience=patience, skip=skip, peer_urls=peer_urls)

    def reject_0_1(self) -> None:
        """Reject peers that send no history from now on."""
        self._assumed = None
        for peer in self._transport.peer_status():
            self._transport.disconnect(peer)

    def introduce(self, hello: Hello) -> Hello:
        return replace(super().introduce(hello), learner=False)

    def answer(self, hello: Hello, usual: HelloAccepted | HelloRejected) -> HelloAccepted | HelloRejected:
        if hello.cluster_id != self._transport.handshaker.cluster_id:
            return usual
        return super().answer(self._completed(hello), usual)

    def review(self, peer: int, answer: HelloAccepted | HelloRejected) -> HelloAccepted | HelloRejected:
        return super().review(peer, self._completed(answer))

    def _completed(self, message: M) -> M:
        return replace(message, history=message.history or self._assumed)


def invitation_for(configuration: Configuration, cluster_id: int, join: Join) -> JoinResponse | HelloRejected:
    """Reply to a join request, based on this member's committed configuration."""
    member = member_for(configuration, join)
    if isinstance(member, HelloRejected):
        return member
    if configuration.is_voter(member.id):
        return HelloRejected(
            f"member {member.id:x} is a voter already; a voter that lost its data cannot come back: "
            "remove it with `oarlock member remove`, then add it again"
        )
    return JoinResponse(cluster_id, member.id, configuration.members)
