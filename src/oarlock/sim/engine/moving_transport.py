"""The simulator's transport for members whose addresses change.

`SimTransport` knows each peer at one host, and replies wherever a message has come from. That would hide a
member that its peers fail to find.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Any

from oarlock.raft.messages import Message
from oarlock.raft.types import Member, NodeId
from oarlock.sim.engine.network import Reply
from oarlock.sim.engine.transport import Frame, SimTransport, host_at, url_of
from oarlock.transport.dialing import SILENCE_CHECK_SECONDS, SILENT_CHECKS_MAX
from oarlock.transport.status import PeerStatus
from oarlock.wire.handshake import Hello, HelloAccepted

_SILENT_HELLOS_MAX = 3
_PAUSED_HELLOS_MAX = SILENT_CHECKS_MAX * SILENCE_CHECK_SECONDS
"""The kernel of a paused process acknowledges packets, so its connections last longer."""


class MovingTransport(SimTransport):
    """Dials each address of a peer, and is connected only where it was accepted, as `TcpTransport` is."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._own_urls: tuple[str, ...] = ()
        self._listed: dict[NodeId, tuple[str, ...]] = {}
        self._announced: dict[NodeId, list[str]] = {}
        self._links: dict[NodeId, str] = {}
        """The host of each connected peer."""
        self._unanswered: Counter[NodeId] = Counter()
        self._refusing: dict[NodeId, set[str]] = {}
        """The hosts that have refused a connection since each peer was last connected."""

    def set_members(self, group: int, members: Iterable[Member]) -> None:
        urls = {each.id: each.peer_urls for each in members}
        self._own_urls = urls.pop(self.node_id, ()) or self._own_urls
        self._members[group] = listed = {peer: tuple(map(host_at, urls[peer])) for peer in urls}
        before, self._listed = self._listed, listed
        self._links = {peer: host for peer, host in self._links.items() if host in self._addresses(peer)}
        for peer, hosts in self._listed.items():
            if hosts != before.get(peer):
                self._send_hello(peer)
        self._drop_removed()

    def peer_status(self) -> dict[NodeId, PeerStatus]:
        return {peer: self._status(peer, host) for peer, host in self._peers().items()}

    def send(self, group: int, messages: Iterable[Message]) -> None:
        super().send(group, [each for each in messages if each.to in self._links])

    def _status(self, peer: NodeId, host: str) -> PeerStatus:
        has_exited = self._refusing.get(peer, set()).issuperset(self._addresses(peer))
        return PeerStatus(peer in self._links, url_of(host), "", 0, 0, has_exited=has_exited)

    def _addresses(self, peer: NodeId) -> list[str]:
        return list(dict.fromkeys((*self._listed.get(peer, ()), *self._announced.get(peer, ()))))

    def _peers(self) -> dict[NodeId, str]:
        peers = sorted({*self._listed, *self._announced})
        return {peer: host for peer in peers if (host := self._host_of(peer))}

    def _host_of(self, peer: NodeId) -> str:
        return self._links.get(peer) or next(iter(self._addresses(peer)), "")

    def _send_hello(self, peer: NodeId) -> None:
        hello = self.handshaker.hello(peer, self._own_urls)
        for host in [self._links[peer]] if peer in self._links else self._addresses(peer):
            self._send(host, Frame("hello", self.node_id, self._number, peer, handshake=hello))

    def _send_hellos(self) -> None:
        for peer in list(self._links):
            self._unanswered[peer] += 1
            if self._unanswered[peer] > (_PAUSED_HELLOS_MAX if self.probe(peer) else _SILENT_HELLOS_MAX):
                self._unlink(peer)
        super()._send_hellos()

    def _receive(self, source: str, frame: Frame, answer: Reply) -> None:
        peer, handshake = frame.sender, frame.handshake
        if frame.kind == "answer" and self._links.get(peer, source) != source:
            return  # It is the late answer from another address.
        super()._receive(source, frame, answer)
        if isinstance(handshake, Hello) and handshake.urls and self._accepted.get(peer) == frame.number:
            is_new = peer not in self._announced
            self._announced[peer] = [*map(host_at, handshake.urls)]
            if is_new and peer not in self._links:
                self._send_hello(peer)
        elif isinstance(handshake, HelloAccepted) and peer not in self._rejecting:
            if source in self._addresses(peer) and frame.answers == self._number:
                self._links[peer], self._unanswered[peer] = source, 0
                self._refusing.pop(peer, None)
        elif frame.kind == "answer":
            self._links.pop(peer, None)

    def _refused(self, host: str, peer: NodeId, number: int) -> None:
        if peer not in self._links or (self._links[peer] == host and number >= self._present.get(peer, 0)):
            self._unlink(peer)
            self._refusing.setdefault(peer, set()).add(host)
            super()._refused(host, peer, number)

    def _unlink(self, peer: NodeId) -> None:
        self._links.pop(peer, None)
        self._announced.pop(peer, None)
