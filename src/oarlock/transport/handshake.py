"""The peer handshake: what a member announces, and which peers it rejects.

This logic needs no socket, so `TcpTransport` and the simulator's transport share it. The messages are defined
in `oarlock.wire.handshake`.
"""

from collections.abc import Callable

from oarlock.raft.messages import Message
from oarlock.raft.types import NodeId
from oarlock.wire.framing import PROTOCOL_VERSION, PROTOCOL_VERSION_OLDEST
from oarlock.wire.handshake import Hello, HelloAccepted, HelloRejected, Join, RejectionCode

TOO_OLD = (
    "one of the two members runs a release of Oarlock that is too old for the other: stop all members, and "
    "upgrade them at once"
)


class HandshakePolicy:
    """Hooks that can override the outcome of each peer handshake.

    The default policy overrides nothing: see `oarlock.node.vetting`.
    """

    def introduce(self, hello: Hello) -> Hello:
        """Amend an outgoing `Hello`."""
        return hello

    def answer(self, hello: Hello, usual: HelloAccepted | HelloRejected) -> HelloAccepted | HelloRejected:
        """Return the reply to a peer's `Hello`, given the default reply based on its IDs and versions."""
        return usual

    def review(self, peer: NodeId, answer: HelloAccepted | HelloRejected) -> HelloAccepted | HelloRejected:
        """Inspect the peer's reply to this member's `Hello`, and return the reply to act on."""
        return answer

    def unreachable(self, peer: NodeId) -> None:
        """Handle a failed attempt to connect to a peer."""

    def observe(self, group: int, messages: list[Message]) -> None:
        """Inspect a peer's messages before they are delivered."""


class Handshaker:
    """Builds one member's handshake requests (`Hello`), and replies to its peers' requests.

    Args:
        was_removed: returns whether a member was permanently removed.
        has_member_at: returns whether there is another member with one of these peer URLs, other than a
            removed one.
        process_of: returns the number of the process to which this member is connected at a peer's address,
            or 0.

    Attributes:
        guard: see `set_guard`.
        process: a random number that tells this process from others with the same member ID, or 0.
        incarnation: this member's random data directory ID until bootstrap completes, and 0 afterwards.
        unlogged_renewals: whether this member renews leases without writing to the Raft log.
    """

    def __init__(
        self,
        cluster_id: int,
        node_id: NodeId,
        was_removed: Callable[[NodeId], bool],
        has_member_at: Callable[[tuple[str, ...]], bool],
        process_of: Callable[[NodeId], int],
    ) -> None:
        self.cluster_id = cluster_id
        self._node_id = node_id
        self._was_removed = was_removed
        self.has_member_at = has_member_at
        self.guard = HandshakePolicy()
        self.incarnation = 0
        self.process = 0
        self._process_of = process_of
        self.unlogged_renewals = False

    def set_guard(self, guard: HandshakePolicy) -> None:
        """Let a policy override the handshakes. It needs the transport, and so is built after this object.

        That of an open member is `oarlock.node.vetting.Vetting`.
        """
        self.guard = guard

    def announce_process(self, process: int) -> None:
        self.process = process

    def announce_incarnation(self, incarnation: int) -> None:
        self.incarnation = incarnation

    def announce_renewals(self, *, are_unlogged: bool) -> None:
        self.unlogged_renewals = are_unlogged

    def hello(self, to: NodeId, urls: tuple[str, ...] = ()) -> Hello:
        """Return the `Hello` to send to a peer."""
        versions = PROTOCOL_VERSION_OLDEST, PROTOCOL_VERSION
        ids = self.cluster_id, self._node_id, to
        return self.guard.introduce(
            Hello(*versions, *ids, urls, self.incarnation, process=self.process, overtaking=True)
        )

    def answer(self, hello: Hello) -> HelloAccepted | HelloRejected:
        """Reply to a peer's `Hello`, choosing the newest protocol version that both sides support."""
        version = min(PROTOCOL_VERSION, hello.version_newest)
        usual = self._rejection(hello) or HelloAccepted(
            version, unlogged_renewals=self.unlogged_renewals, process=self.process
        )
        return self.guard.answer(hello, usual)

    def _rejection(self, hello: Hello) -> HelloRejected | None:
        if hello.cluster_id != self.cluster_id:
            return HelloRejected(
                f"it belongs to cluster {hello.cluster_id:x}, this is cluster {self.cluster_id:x}: "
                "the initial cluster and its token must be the same on all members. A restore also creates "
                "a new cluster, which the old members cannot join"
            )
        if self._was_removed(hello.sender):
            return HelloRejected(
                f"member {hello.sender:x} was removed from the cluster",
                RejectionCode.REMOVED,
                replaced=self.has_member_at(hello.urls),
            )
        if hello.to != self._node_id:
            # An empty initial member that dials a removed member has either lost its data or started late.
            returns = hello.incarnation and self._was_removed(hello.to)
            return HelloRejected(
                f"it is looking for member {hello.to:x}, but this is member {self._node_id:x}",
                RejectionCode.FORGOTTEN if returns else RejectionCode.OTHER,
            )
        if hello.sender == self._node_id or hello.sender < 1:
            return HelloRejected(f"it claims to be member {hello.sender:x}, which is invalid")
        if self._process_of(hello.sender) not in (0, hello.process):
            return HelloRejected(
                f"another process runs as member {hello.sender:x} at that member's address: is the caller a "
                "copy? To use a copy, stop it and run `oarlock member recover --force --peer-urls URL` on "
                "it. It then forms its own cluster, without later writes",
                RejectionCode.RUNNING,
            )
        return version_rejection(hello) or _release_rejection(hello)


def _release_rejection(hello: Hello) -> HelloRejected | None:
    """Return a rejection if the caller runs a release whose members do not work with this one's.

    The verdict rests only on this `Hello`, and is not remembered, so it ends with the caller's upgrade.
    """
    return None if hello.overtaking else HelloRejected(TOO_OLD)


def version_rejection(caller: Hello | Join) -> HelloRejected | None:
    """Return a rejection unless both sides support a common protocol version."""
    if caller.version_oldest <= PROTOCOL_VERSION and caller.version_newest >= PROTOCOL_VERSION_OLDEST:
        return None
    return HelloRejected(
        f"it speaks protocol versions {caller.version_oldest} to {caller.version_newest}, "
        f"this member speaks {PROTOCOL_VERSION_OLDEST} to {PROTOCOL_VERSION}"
    )
