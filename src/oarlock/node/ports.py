"""The inputs of a `Node`: settings, an environment, and an application."""

import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from pathlib import Path
from random import Random, SystemRandom
from ssl import SSLContext
from typing import Any, Protocol

import msgspec

from oarlock.errors import StorageError
from oarlock.host.lookups import AddressInfo, look_up
from oarlock.machine.ports import Machine
from oarlock.node.backup_bootstrap import Offer
from oarlock.node.rules import State
from oarlock.node.self_adding import VOTERS_DEFAULT, Callers
from oarlock.raft import Config, Configuration, Member, NodeId
from oarlock.runtime.abilities import Abilities
from oarlock.runtime.owner import Services
from oarlock.runtime.ports import Transport
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.settings import Host, MemberAttributes, RuntimeLimits, SnapshotPolicy
from oarlock.runtime.status import Status
from oarlock.storage import DataDir, Files, RealFiles
from oarlock.transport.handshake import Handshaker
from oarlock.transport.joining import Ask
from oarlock.transport.status import PeerStatus
from oarlock.wire.handshake import HelloRejected, Join, JoinResponse

GROUP = 1
"""The ID of a member's only Raft group."""


class Bootstrap(msgspec.Struct, frozen=True):
    """The initial cluster that a member creates if it starts without data."""

    cluster_id: int
    member_id: NodeId
    configuration: Configuration
    sole_cluster_id: Callable[[NodeId], int] | None = None
    """Returns the ID that a single-member cluster would have. Set only if IDs are derived from addresses."""
    is_agreed: bool = False
    """Whether the members have just drawn their IDs, so that nobody has to confirm that they are new."""


class NodeSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of one member."""

    name: str
    peer_urls: tuple[str, ...]
    """The URLs at which peers reach this member."""
    data_dir: Path | None
    """The data directory, or None to keep all data in memory."""
    bootstrap: Bootstrap | None
    """The cluster to create if this member has no data, or None to join an existing cluster instead."""
    join: tuple[str, ...] = ()
    """Peer URLs of members of the cluster to join."""
    peers: tuple[Member, ...] = ()
    """Extra peers to contact, in addition to the members in the log."""
    token: str = ""
    """The cluster token, which is stored in a new data directory."""
    names_token: bool = False
    """Whether this member joins only a cluster that has this token."""
    config: Config
    """The core's settings. Its `id` is ignored."""
    own: MemberAttributes
    policy: SnapshotPolicy | None = None
    limits: RuntimeLimits = RuntimeLimits()
    refuse_when_full: bool = False
    backlog_seconds: float = 0.0
    """See `Runtime`."""
    skip_bootstrap_check: bool = False
    auto_replace: bool = True
    """Whether a member that cannot use its data requests a new ID without operator action."""
    force_new_cluster: bool = False
    add_self: bool = False
    """Whether a joining member asks to be added, if it is no member: see `oarlock.node.self_adding`."""
    max_voters: int = VOTERS_DEFAULT
    """The number of voters at which a member that has added itself stays a learner."""
    bootstrap_expect: int = 0
    """How many members at the addresses in `join` bootstrap a cluster, or 0: see `oarlock.node.discovery`."""
    callers: Callers = Callers.ANYONE
    """Who can use the peer port. That decides whether others may add themselves through this member."""
    is_local: bool = False
    """Whether the member listens for peers only on loopback, and does not authenticate them, as in a test.

    Unless it has `add_self`, such a member bootstraps without waiting for a cluster that it may have
    belonged to before it lost its data.
    """


class NodeTransport(Transport, Protocol):
    """A transport with handshakes, such as `TcpTransport`."""

    handshaker: Handshaker

    @property
    def node_id(self) -> NodeId: ...

    def peer_status(self) -> Mapping[NodeId, PeerStatus]: ...

    def set_members(self, group: int, members: Iterable[Member]) -> None: ...

    def ask_founders(self, incarnation: int) -> None:
        """Send this member's incarnation (data directory ID) in every handshake from now on."""

    def answer_joins(self, answer: Callable[[Join], JoinResponse | HelloRejected]) -> None:
        """Set the handler for join requests."""

    def disconnect(self, peer: NodeId) -> None:
        """Accept nothing from a peer until it has repeated the handshake."""


class BackupSource(Protocol):
    """The location of a cluster's scheduled backups."""

    offer: Offer

    def watching(self) -> AbstractAsyncContextManager[None]:
        """Keep `offer` up to date in the background."""

    async def replay(self, offer: Offer) -> Offer:
        """Add the `state` or a `refusal` to an offer, or neither to be asked again. Raises `StorageError`."""

    async def restore(self, offer: Offer) -> bool:
        """Fill the data directory, or return False to be asked again. Raises `StorageError`."""


OnRoundTrip = Callable[[NodeId, float], None]


class Environment(msgspec.Struct, frozen=True, kw_only=True):
    """A member's network, disk, clocks and randomness. The defaults use the operating system."""

    make_transport: Callable[[int, NodeId, OnRoundTrip], Awaitable[NodeTransport]]
    """Creates a transport, given the cluster's ID, the member's ID, and a callback for round-trip times."""
    ssl_client: SSLContext | None = None
    """TLS context for join requests, which are sent before the transport exists."""
    ask: Ask | None = None
    """Sends a join request. None: over TCP."""
    look_up: Callable[[str, int], Awaitable[list[AddressInfo]]] = look_up
    """Returns the addresses of a host in `join`, given its name and a port. Raises `OSError`."""
    files: Files = msgspec.field(default_factory=RealFiles)
    host: Callable[[], Host] = Host
    random: Random = msgspec.field(default_factory=SystemRandom)
    new_id: Callable[[], NodeId] | None = None
    """Chooses the new ID with which a member rejoins after it has lost its data. None: at random."""
    date: Callable[[], float] = time.time
    """Returns Unix time, for display and to tell which of two histories is older."""
    boot_id: str | None = None
    """See `DataDir.open`."""
    probes_disk: bool = False
    """Whether the disk is probed while the member is idle: see `oarlock.node.disk_probe`."""
    watches_former_peers: bool = False
    """Whether a recovered member dials its former peers, over TCP: see `oarlock.node.former_peers`."""
    surveys: bool = False
    """Whether members ask and tell who runs at an address: see `oarlock.node.survey`."""
    backups: BackupSource | None = None
    """Consulted before a cluster is bootstrapped: see `oarlock.node.backup_bootstrap`."""
    segment_bytes: int | None = None
    log_options: Callable[[], dict[str, Any]] = dict
    """Returns extra keyword arguments for `DiskStorage`."""


class ReopenRequired(StorageError):
    """The member must be closed and reopened, but the process can keep running."""


class HaltRequired(StorageError):
    """The member cannot continue with this software. It keeps its data, and only reports its status."""


class Application(ABC):
    """What a `Node` asks of its owner: a member's state machine, and the services around it.

    `open` and `serve` are called each time that the member is opened. Both methods register their cleanup on
    the exit stack `parts`.

    That of a `Replica` is in `oarlock.library.member.assembly`, and `oarlock.server.server.Server` is one.
    """

    @property
    def can_reopen(self) -> bool:
        """Whether `open` can provide a state machine again, after the member was closed."""
        return True

    @abstractmethod
    def open(self, directory: DataDir | None, parts: AsyncExitStack) -> Machine:
        """Open the state machine. The directory is None if everything is kept in memory."""

    @abstractmethod
    def abilities(self, machine: Machine) -> Abilities:
        """Describe the state machine that `open` has just returned."""

    def services(self) -> Services:
        """Return what answers the runtime's questions about the clients. This is asked after each `open`."""
        return Services()

    async def serve(self, runtime: Runtime, parts: AsyncExitStack) -> None:  # noqa: B027
        """Start the services of a member that has loaded its log."""

    def has_started(self, learner: Member) -> bool:
        """Return whether a learner is known to have run before.

        Returning False when in doubt is safe, because the peer handshake also detects a learner that has lost
        its data.
        """
        return False

    def on_state(self, state: State) -> None:  # noqa: B027
        """Note that the member has entered a state of its life cycle, or that its start is held in one."""

    def describe(self, status: Status) -> Status:
        """Add to the member's status, in any state."""
        return status

    def explain_timeout(self, runtime: Runtime) -> str:
        """Return the reason why commands and membership changes time out, or ""."""
        return ""

    async def diagnose(self, error: BaseException) -> BaseException:
        """Reclassify a failure as `ReopenRequired`, `HaltRequired` or `DataLost`, where appropriate.

        This method is called before the member is closed.
        """
        return error
