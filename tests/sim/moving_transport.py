"""The simulator's transport, for members whose addresses change."""

from __future__ import annotations

from oarlock.host.addresses import parse_peer_url
from oarlock.sim.engine.transport import SimTransport, _Frame, url_of
from oarlock.transport.status import PeerStatus
from oarlock.wire.handshake import Hello, HelloAccepted

_SILENT_HELLOS_MAX = 3


def _hosts(urls):
    return [parse_peer_url(url).host for url in urls]


class MovingTransport(SimTransport):
    """Dials each address of a peer, and is connected only where it was accepted, as `TcpTransport` is."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self._own_urls = ()
        self._listed, self._announced = {}, {}
        self._links = {}
        """For each connected peer, its host and the number of handshakes that it has left unanswered."""

    def set_members(self, group, members):
        members = list(members)
        self._members[group] = {each.id: "" for each in members if each.id != self.node_id}
        self._own_urls = next((it.peer_urls for it in members if it.id == self.node_id), ()) or self._own_urls
        before = self._listed
        self._listed = {each.id: _hosts(each.peer_urls) for each in members if each.id != self.node_id}
        for peer in list(self._links):
            if self._links[peer][0] not in self._addresses(peer):
                del self._links[peer]
        for peer, hosts in self._listed.items():
            if hosts != before.get(peer):
                self._send_hello(peer)
        self._drop_removed()

    def peer_status(self):
        return {
            peer: PeerStatus(peer in self._links, url_of(host), "", 0, 0)
            for peer, host in self._peers().items()
        }

    def send(self, group, messages):
        super().send(group, [each for each in messages if each.to in self._links])

    def _addresses(self, peer):
        return list(dict.fromkeys((*self._listed.get(peer, ()), *self._announced.get(peer, ()))))

    def _has_member_at(self, urls):
        return any(host in hosts for hosts in self._listed.values() for host in _hosts(urls))

    def _peers(self):
        return {
            peer: host for peer in sorted({*self._listed, *self._announced}) if (host := self._host_of(peer))
        }

    def _host_of(self, peer):
        return self._links[peer][0] if peer in self._links else next(iter(self._addresses(peer)), "")

    def _send_hello(self, peer):
        hello = self.handshaker.hello(peer, self._own_urls)
        for host in [self._links[peer][0]] if peer in self._links else self._addresses(peer):
            self._send(host, _Frame("hello", self.node_id, self._number, peer, handshake=hello))

    def _send_hellos(self):
        for peer, (host, silent) in list(self._links.items()):
            self._links[peer] = host, silent + 1
            if silent == _SILENT_HELLOS_MAX:
                self._unlink(peer)
        super()._send_hellos()

    def _receive(self, source, frame, answer):
        peer, handshake = frame.sender, frame.handshake
        if frame.kind == "answer" and self._links.get(peer, [source])[0] != source:
            return  # It is the late answer from another address.
        super()._receive(source, frame, answer)
        if isinstance(handshake, Hello) and handshake.urls and self._accepted.get(peer) == frame.number:
            self._announced[peer] = _hosts(handshake.urls)
            if peer not in self._links:
                self._send_hello(peer)
        elif isinstance(handshake, HelloAccepted) and peer not in self._rejecting:
            if source in self._addresses(peer) and frame.answers == self._number:
                self._links[peer] = source, 0
        elif frame.kind == "answer":
            self._links.pop(peer, None)

    def _refused(self, peer, number):
        if peer not in self._links or number >= self._present.get(peer, 0):
            self._unlink(peer)
            super()._refused(peer, number)

    def _unlink(self, peer):
        self._links.pop(peer, None)
        self._announced.pop(peer, None)
