"""Decide how members introduce themselves to each other, and whom they refuse.

These decisions need no socket, so `TcpTransport` and the simulator's transport share them. The messages are
those of `oarlock.wire.handshake`.
"""

from __future__ import annotations

from collections.abc import Callable

from oarlock.raft.messages import Message
from oarlock.raft.types import NodeId
from oarlock.transport.memories import Memories, Position
from oarlock.wire.framing import PROTOCOL_VERSION, PROTOCOL_VERSION_OLDEST
from oarlock.wire.handshake import Hello, Join, Refusal, RefusalCode, Welcome


class Introductions:
    """Introduces one member to its peers, and answers when they introduce themselves.

    Args:
        was_removed: returns whether a member was removed for good.
        has_member_at: returns whether there is another member with one of these peer URLs.

    Attributes:
        incarnation: the incarnation of this member while it has to ask the other founding members whether it
            may take part; otherwise 0.
        bind: answers founding members that ask us to bind to their incarnation (`oarlock.raft.founding`). It
            gets a peer and its incarnation, which is 0 if the peer takes part already. It returns whether
            this member takes part itself, or a refusal, which only matters if the peer does not take part
            yet.
        on_answer: called with each peer's answer to our introduction, or with None if a peer cannot be
            reached.
        on_misdirected: called with each introduction of a member of this cluster that looks for another ID.
        unlogged_renewals: whether this member renews leases without the log, which its peers have to know.
    """

    def __init__(
        self,
        cluster_id: int,
        node_id: NodeId,
        was_removed: Callable[[NodeId], bool],
        has_member_at: Callable[[tuple[str, ...]], bool],
    ) -> None:
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._was_removed = was_removed
        self._has_member_at = has_member_at
        self.incarnation = 0
        self.bind: Callable[[NodeId, int], Refusal | bool] | None = None
        self.on_answer: Callable[[NodeId, Welcome | Refusal | None], None] = lambda peer, answer: None
        self.on_misdirected: Callable[[Hello], None] = lambda hello: None
        self.unlogged_renewals = False
        self._group = 0
        self._memories: Memories | None = None

    def share_memories(self, group: int) -> None:
        """Tell each peer of this group how far its data reached: see `oarlock.transport.memories`."""
        self._group, self._memories = group, Memories()

    def heard(self, group: int, messages: list[Message]) -> None:
        """Remember what a peer's messages promise."""
        if group == self._group and self._memories is not None:
            self._memories.heard(messages)

    def hello(self, to: NodeId, urls: tuple[str, ...] = ()) -> Hello:
        """Return our introduction to a peer."""
        return Hello(
            PROTOCOL_VERSION_OLDEST,
            PROTOCOL_VERSION,
            self._cluster_id,
            self._node_id,
            to,
            urls,
            self.incarnation,
        )

    def answer(self, hello: Hello) -> Welcome | Refusal:
        """Answer a peer's introduction. A founding member that took part before may be refused."""
        if refusal := self.refusal(hello):
            if hello.cluster_id == self._cluster_id and hello.to != self._node_id:
                self.on_misdirected(hello)
            return refusal
        version = welcome_to(hello).version
        seen = self._remembered(hello.sender)
        bound = None if self.bind is None else self.bind(hello.sender, hello.incarnation)
        if not hello.incarnation or bound is None:
            return Welcome(version, False, False, *seen, self.unlogged_renewals)
        if isinstance(bound, Refusal):
            return bound
        return Welcome(version, True, bound, *seen, self.unlogged_renewals)

    def refusal(self, hello: Hello) -> Refusal | None:
        """Return why we refuse this caller, whatever it wants, or None."""
        if hello.cluster_id != self._cluster_id and self._was_removed(hello.sender):
            return Refusal(
                f"member {hello.sender:x} belongs to cluster {hello.cluster_id:x}, which cluster "
                f"{self._cluster_id:x} has replaced without this member",
                RefusalCode.SUPERSEDED,
            )
        if hello.cluster_id != self._cluster_id:
            return Refusal(
                f"it belongs to cluster {hello.cluster_id:x}, this is cluster {self._cluster_id:x}: "
                "the initial cluster and its token must be the same on all members"
            )
        if self._was_removed(hello.sender):
            return Refusal(
                f"member {hello.sender:x} was removed from the cluster",
                RefusalCode.REMOVED,
                replaced=self._has_member_at(hello.urls),
            )
        if hello.to != self._node_id:
            # A founding member without data that looks for a removed member has been here before, or comes
            # late.
            returns = hello.incarnation and self._was_removed(hello.to)
            return Refusal(
                f"it is looking for member {hello.to:x}, but this is member {self._node_id:x}",
                RefusalCode.FORGOTTEN if returns else RefusalCode.OTHER,
                *self._remembered(hello.sender),
            )
        if hello.sender == self._node_id or hello.sender < 1:
            return Refusal(f"it claims to be member {hello.sender:x}, which is invalid")
        return version_refusal(hello)

    def _remembered(self, peer: NodeId) -> Position:
        """Return how far a peer's data are known to reach."""
        return (0, 0) if self._memories is None else self._memories.of(peer)


def version_refusal(caller: Hello | Join) -> Refusal | None:
    """Return a refusal unless there is a version of the protocol that both sides speak."""
    if caller.version_oldest <= PROTOCOL_VERSION and caller.version_newest >= PROTOCOL_VERSION_OLDEST:
        return None
    return Refusal(
        f"it speaks protocol versions {caller.version_oldest} to {caller.version_newest}, "
        f"this member speaks {PROTOCOL_VERSION_OLDEST} to {PROTOCOL_VERSION}"
    )


def welcome_to(hello: Hello) -> Welcome:
    """Welcome a caller, in the newest version that both sides speak."""
    return Welcome(min(PROTOCOL_VERSION, hello.version_newest))
