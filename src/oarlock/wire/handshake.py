"""The handshake messages that open a peer connection, and identify the members at both ends.

::

    dialer                                     listener
      Hello(versions, cluster, sender, to, urls)
                                            →
                                            ←  HelloAccepted(version)       messages may follow
      Fetch(hello, group, index, offset)    →
                                            ←  HelloAccepted(version)       snapshot chunks follow
      Join(versions, peer_urls, name)       →
                                            ←  JoinResponse(…)              the connection is closed
      any of them                           →
                                            ←  HelloRejected(reason, code)  the connection is closed

While its log is empty, an initial member sends its *incarnation*, a random ID of its data directory, in each
handshake. The accepting member records the first data directory ID that it receives from each initial member.
An initial member that reconnects with a different data directory ID has lost its data, and is rejected.
`oarlock.node.bootstrap` explains the rule.

Both sides also describe the origin of their logs (`History`), because clusters with unrelated logs may have
the same cluster ID. A peer that sends none is rejected.

The handshake prevents a misconfigured address from linking two different clusters, whose members could
otherwise vote in each other's elections. The handshake does not authenticate peers: use mutual TLS for that.
A join request (`Join`) comes from a new server that does not know its cluster's ID yet.
"""

import enum

import msgspec

from oarlock.errors import DECODE_ERRORS, WireError
from oarlock.raft.types import Member
from oarlock.wire.framing import FrameKind, encode_frame
from oarlock.wire.messages import number_problem

HANDSHAKE_BYTES_MAX = 4096
"""Largest handshake payload that a member accepts: a request contains only a few URLs."""
HELLO_URL_BYTES_MAX = 2048
"""A member omits its peer URLs from the handshake if their total size exceeds this many bytes."""
JOIN_RESPONSE_BYTES_MAX = 1 << 20
"""Largest response that a joining server accepts: enough for thousands of members."""

REASON_CHARACTERS_MAX = 500


@enum.unique
class RejectionCode(enum.IntEnum):
    """The machine-readable reason for rejecting a connection. The values never change."""

    OTHER = 0
    REMOVED = 1
    """The connecting member, or the ID that a joining server proposes, was permanently removed."""
    UNAVAILABLE = 2
    """The accepting member does not have the requested snapshot."""
    BUSY = 3
    """The accepting member has reached a limit: the same request may succeed later."""
    FORGOTTEN = 4
    """The connecting member tries to bootstrap without data, although it has participated before."""
    LATER = 5
    """Retry the join later: the accepting member is starting, or the server has no new ID yet."""
    SUPERSEDED = 6
    """A forced recovery (`--force-new-cluster`) created a new cluster that excludes the connecting member."""
    RUNNING = 7
    """The connecting server claims a peer URL or an ID that belongs to another running member."""
    HISTORY = 8
    """The logs of the two members have different origins, or contain different committed entries."""
    NO_MEMBER = 9
    """The join request is valid, but names no member."""
    SECRET = 10
    """The accepting member has a secret, and the connecting one has none."""
    TOKEN = 11
    """The joining server names another cluster token than the cluster has."""


class Origin(enum.IntEnum):
    """How a history began. The values never change."""

    UPGRADE = 0
    """The cluster was created by release 0.1, which has no history IDs."""
    BOOTSTRAP = 1
    RESTORE = 2
    RECOVERY = 3
    """The cluster was created from one member's data by a forced recovery."""


class Landmark(msgspec.Struct, frozen=True, array_like=True, order=True):
    """Identifies a committed entry, even after it was compacted."""

    index: int
    term: int
    checksum: int = 0
    """CRC-32C of the entry's time and data; 0 if it is not known."""


class History(msgspec.Struct, frozen=True, array_like=True):
    """Identifies the origin of a member's log, to detect unrelated clusters: see `oarlock.node.rules`."""

    cluster_id: int
    id: int = 0
    """The history ID, a random number that identifies this cluster's log.

    The ID is 0 until a leader commits one, which happens once all members are connected.
    """
    origin: int = Origin.UPGRADE
    """An `Origin`, or a value that a later version defines."""
    began: int = 0
    """When this cluster's log was started, as Unix time; 0 if unknown."""
    incarnations: tuple[tuple[int, int], ...] = ()
    """The initial members and the random IDs of their data directories, sorted.

    Members compare the data directory IDs to detect unrelated clusters, until the log's own random ID (the
    history ID) is committed.
    """
    parent: tuple[int, int] = (0, 0)
    """After a forced recovery: the cluster ID and the history ID of the old cluster."""
    landmarks: tuple[Landmark, ...] = ()
    """The first and the last committed entry of recent terms, as far as they are known, oldest first."""


class Presence(msgspec.Struct, frozen=True, array_like=True):
    """Says who runs at an address: see `oarlock.node.survey`."""

    member: Member
    """Its ID, its name, and the URL at which it runs now."""
    history: History | None = None
    """None if it has no data."""
    token: str = ""
    expected: int = 0
    """Its `bootstrap_expect`, or 0."""
    may_vote: bool = True
    agreed: int = 0
    """Without data: a digest of the empty members that it has found, or 0: see `oarlock.node.discovery`."""
    process: int = 0
    has_leader: bool = False
    claims_id: bool = False
    """Whether it has made sure that it is no copy of a running member. See `oarlock.node.locator`."""
    last_removed: int = 0
    """The member whose removal is the latest that it knows, or 0."""
    connected: tuple[Member, ...] = ()
    """In a reply to a member of the same history: the peers to which it is connected, and where."""
    has_disk: bool = True
    is_stopping: bool = False
    last_index: int | None = None
    """With data: where its log ends."""
    replaces_caller: bool = False
    """In a reply to a member of the same history: whether that member has had another ID since."""
    may_stay: bool = False
    """With `is_stopping`: whether the next seconds may show that it stays after all."""


class Hello(msgspec.Struct, frozen=True, array_like=True, tag_field="kind", tag=1):
    """Opens a connection for Raft messages, and identifies both ends."""

    version_oldest: int
    version_newest: int
    cluster_id: int
    sender: int
    to: int
    """The ID of the member that the sender wants to reach."""
    urls: tuple[str, ...] = ()
    """The sender's peer URLs.

    The receiver needs these URLs, because the addresses in its stored configuration may be outdated after a
    long downtime.
    """
    incarnation: int = 0
    """The sender's random data directory ID while it bootstraps as an initial member; otherwise 0."""
    history: History | None = None
    has_leader: bool = False
    """Whether the sender knows a leader, which proves that its cluster has a quorum."""
    learner: bool = False
    """Whether the sender neither votes nor leads, so that it does not speak for its cluster."""
    process: int = 0
    """A random number that tells the sender from a running copy of it; 0 if it is not known."""
    overtaking: bool = False
    """Whether the sender accepts messages in the reverse direction of this connection, and knows `Heartbeat`.
    See `oarlock.raft.backlog`. A member that does not set it is rejected as too old."""


class HelloAccepted(msgspec.Struct, frozen=True, array_like=True, tag_field="kind", tag=2):
    """Accepts a connection from another member, and selects the protocol version."""

    version: int
    """The protocol version that the connecting member must use on this connection."""
    bound: bool = False
    """Whether the accepting member has durably stored the data directory ID from the `Hello`."""
    takes_part: bool = False
    """Whether the listener participates. An initial member does not participate until bootstrap is
    complete."""
    seen_term: int = 0
    """The highest term that the accepting member has seen in messages from the connecting member. If the
    connecting member's stored term is lower, its data directory is stale: see
    `oarlock.node.high_water_marks`."""
    seen_index: int = 0
    """The last log index that the connecting member acknowledged to the accepting member in `seen_term`."""
    unlogged_renewals: bool = False
    """Whether the accepting member renews leases without writing to the Raft log. See
    `oarlock.server.api.unlogged_renewals`."""
    seen_entry_term: int = 0
    """The term of the entry at `seen_index`; 0 if it is not known."""
    seen_vote: bool = False
    """Whether the connecting member has voted in `seen_term`."""
    history: History | None = None
    process: int = 0
    """See `Hello.process`."""


class HelloRejected(msgspec.Struct, frozen=True, array_like=True, tag_field="kind", tag=3):
    """Rejects a connection from another member or a joining server, and gives the reason."""

    reason: str
    """A one-line explanation, which the rejected side logs."""
    code: int = RejectionCode.OTHER
    """A `RejectionCode`, or a value that a later version defines."""
    seen_term: int = 0
    seen_index: int = 0
    """The latest term and index that the rejecting member has seen from the connecting member."""
    replaced: bool = False
    """Whether the connecting member's ID was removed, and its address now belongs to another ID.

    If this flag is set, the server has already rejoined under a new ID, and was then restarted from a stale
    data directory. With the code SUPERSEDED, an operator has added the address to the new cluster.
    """
    seen_entry_term: int = 0
    seen_vote: bool = False
    history: History | None = None
    presence: Presence | None = None
    """The reply to a survey. A process that is in no cluster gives it to every join request."""


class Fetch(msgspec.Struct, frozen=True, array_like=True, tag_field="kind", tag=4):
    """Requests a snapshot, which the accepting member then streams on the same connection."""

    hello: Hello
    group: int
    index: int
    """Index of the snapshot."""
    offset: int
    """Number of bytes of the snapshot that the requesting member already has."""


class Join(msgspec.Struct, frozen=True, array_like=True, tag_field="kind", tag=5):
    """A new server's request for its own ID and its cluster's ID."""

    version_oldest: int
    version_newest: int
    peer_urls: tuple[str, ...]
    """The peer URLs of the joining server."""
    name: str
    successor: int = 0
    """The new member ID that the server proposes, in case it is a member that has lost its data. See
    `oarlock.runtime.replacement`."""
    lost: bool = False
    """Whether the joining server has itself detected that it lost its data."""
    history: History | None = None
    """Identifies the cluster that the server must rejoin; None if any cluster is acceptable."""
    newcomer: int = 0
    """The ID under which the server asks to be added, if it is no member; otherwise 0.
    See `oarlock.node.self_adding`."""
    token: str = ""
    """The cluster token that the server names, if any."""
    by_name: bool = False
    """Whether the server's name identifies it, because its address may have been another member's."""
    former: int = 0
    """With `by_name` and `lost`: the ID that the server had, if it knows it."""
    presence: Presence | None = None
    """If set, this is no request to join, but a survey by this process."""


class JoinResponse(msgspec.Struct, frozen=True, array_like=True, tag_field="kind", tag=6):
    """Gives a joining server its member ID, the cluster ID and the member list."""

    cluster_id: int
    member_id: int
    """The ID of the joining server."""
    members: tuple[Member, ...]
    """All members, including the joining server."""
    history: History | None = None
    token: str = ""
    """The cluster token, if the member knows it."""


Handshake = Hello | HelloAccepted | HelloRejected | Fetch | Join | JoinResponse

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Handshake).decode


def encode_handshake(message: Handshake) -> bytes:
    """Encode a handshake message as a whole frame."""
    return encode_frame(FrameKind.HANDSHAKE, 0, _encode(message))


def decode_handshake(payload: bytes) -> Handshake:
    """Decode the payload of a handshake frame.

    Raises:
        WireError: the payload is not a valid handshake message.
    """
    try:
        message: Handshake = _decode(payload)
    except DECODE_ERRORS as error:
        raise WireError(f"undecodable handshake: {error}") from None
    if problem := _problem(message):
        raise WireError(f"malformed {type(message).__name__}: {problem}")
    return message


def _problem(message: Handshake) -> str | None:
    """Return what is wrong with a decoded handshake, or None.

    The caller is responsible for checking the cluster and member IDs.
    """
    if isinstance(message, Fetch):
        numbers = message.group, message.index, message.offset
        return number_problem(numbers, "Fetch") or _problem(message.hello)
    if problem := number_problem(message.history, "history"):
        return problem
    if isinstance(message, Join | HelloRejected) and (
        problem := number_problem(message.presence, "presence")
    ):
        return problem
    if isinstance(message, Hello):
        return number_problem(message.incarnation, "incarnation")
    if isinstance(message, HelloAccepted | HelloRejected):
        position = message.seen_term, message.seen_index, message.seen_entry_term
        return number_problem(position, "the dialer's position")
    if isinstance(message, Join):
        return number_problem(message.successor, "successor") or number_problem(message.newcomer, "newcomer")
    if isinstance(message, JoinResponse):
        ids = [member.id for member in message.members]
        if problem := number_problem(message, "JoinResponse"):
            return problem
        if message.member_id not in ids or 0 in ids or len(set(ids)) != len(ids):
            return "its member IDs are not distinct, or the joining member is not among them"
    return None
