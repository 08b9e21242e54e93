"""`Access`: the interface between a `Replica` and its member, in this process or in another.

The implementations are in `member.local`, `shared.access` and `remote.client`.
"""

import asyncio
import os
import socket
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextvars import ContextVar
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

import msgspec

from oarlock.host.concurrency.cleanups import shielded
from oarlock.library.applied_commands import CommandBatch
from oarlock.library.changes import StateChange
from oarlock.library.context.caller import CallerVariables, WatchContext
from oarlock.machine.built_in.extensions import Extensions
from oarlock.machine.commands import BoundCommand
from oarlock.machine.values.calls import MethodSignature
from oarlock.raft import Configuration, NodeId
from oarlock.raft.types import Change

if TYPE_CHECKING:
    from oarlock.runtime.runtime import Runtime
    from oarlock.runtime.status import Status


NOT_STARTED = "the replica was not started: use `async with`"
CLOSED = "the client or the replica was closed"
REQUEST_BYTES_MAX = 16 << 20
"""Limits each request of a remote client, and separately a connection's long polls and its other requests."""
WRITE_SECONDS = 3600.0
"""Default timeout for a snapshot or a backup."""

Decode = Callable[[bytes], Any]
"""Decodes the result of one method."""


class ClusterView(msgspec.Struct, frozen=True):
    """One member's view of the leader and the membership."""

    leads: bool
    """Whether this member is the leader."""
    leader: str | None
    configuration: Configuration
    """The committed configuration."""
    leader_term: int = 0
    """The term in which the leader was elected; 0 if there is none."""
    unreachable: tuple[NodeId, ...] = ()
    """The members that this member cannot reach."""
    unseated: tuple[NodeId, ...] = ()
    """The IDs of this member that are not shown as voters: see `oarlock.library.membership.unseated`."""

    def without_leader(self) -> ClusterView:
        """Return the view of a member that has stopped."""
        return msgspec.structs.replace(self, leads=False, leader=None, leader_term=0)


type KnownCommand = tuple[str, MethodSignature, Decode]
"""The prefix of the state machine that runs a command, its signature, and what decodes its result."""


class QueryCall(msgspec.Struct, frozen=True):
    """A call of a query: its method, such as `Counter.read`, and its arguments."""

    machine: object
    """The object that has the method: the top-level state machine, or a nested one."""
    prefix: str
    """The nested state machine's name followed by a dot, or "" for the top-level state machine."""
    method: Callable[..., Any]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]


class Commands(Protocol):
    """Finds the commands of a state machine: a member's `CommandTable`, or a client's `Interface`."""

    extensions: Extensions

    def find(self, name: str) -> BoundCommand: ...


class Queries(Protocol):
    """Decodes results: a member's `Methods`, or a client's `Interface`."""

    def decoder(self, name: str) -> Callable[[bytes], Any]: ...


class Claim:
    """Accompanies a command whose result must reach its caller, because it hands out an item of a queue.

    It only matters if the member runs in another process.

    Attributes:
        seconds: For how long after the timeout the result may keep arriving.
        result: The encoded result, in case a blocking caller is interrupted while it returns or decodes it.
        finishing: The task that gets the result if a blocking caller is interrupted before that.
    """

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.result: bytes | None = None
        self.finishing: asyncio.Task[bytes] | None = None

    async def during[R](self, submit: Awaitable[R]) -> R:
        """Await a call of `submit`, which this claim accompanies."""
        # A signal can interrupt a `finally` block, and a claim that stayed would accompany other commands.
        try:
            claiming.set(self)
            result = await submit
            claiming.set(None)
            return result
        except BaseException:
            claiming.set(None)
            raise

    async def recover(self) -> bytes | None:
        """Return the encoded result that an interrupted caller has missed, or None. Raises like `submit`."""
        return self.result if self.finishing is None else await shielded(self.finishing)


claiming: ContextVar[Claim | None] = ContextVar("oarlock_claim", default=None)


class Access(ABC):
    """The interface through which a `Replica` uses its member. Timeouts are in seconds.

    Requests raise the same exceptions as the methods of `Replica`.

    Attributes:
        commands: The commands of the state machine.
        methods: The state machine's commands and queries, for decoding results.
    """

    commands: Commands
    methods: Queries
    is_elsewhere = False
    """Whether the member runs in another process, so that commands and queries need no event loop here."""
    may_block_loops = False
    """Whether blocking calls are allowed in a thread that runs an event loop, as Celery's users expect."""
    command_bytes_max = 0
    """The member's limit on the size of a command, or that on a request if the member `is_elsewhere`."""

    def __init__(self) -> None:
        self.submitted: dict[str, dict[object, KnownCommand]] = {}
        """The commands that `Requests.submit` has looked up, by its prefix and the given method."""
        self.variables = CallerVariables()

    @abstractmethod
    async def start(self) -> None:
        """Start the member, and wait until it participates in the cluster."""

    @abstractmethod
    def refuse(self) -> None:
        """Reject all further requests. Idempotent. Raises `UsageError` if called from another event loop."""

    @abstractmethod
    async def close(self) -> None:
        """Release the member's resources. Call `refuse` first. Idempotent."""

    @abstractmethod
    def submit(self, command: bytes, decode: Decode, timeout: float) -> Awaitable[Any]:
        """Replicate an encoded command that belongs to no session, and return its result."""

    @abstractmethod
    async def send(self, command: bytes, timeout: float, patience: float = 0.0) -> bytes:
        """Replicate an encoded command that opens or uses a client session, and return the encoded result.

        Args:
            patience: A longer timeout, which applies while the command or its result is in transit.
        """

    @abstractmethod
    def query(self, question: QueryCall, timeout: float, max_staleness: float) -> Awaitable[Any]:
        """Read the state linearizably, or with bounded staleness."""

    @abstractmethod
    async def wait(
        self, call: bytes, known: bytes, rationed: bool, timeout: float, caller: WatchContext | None = None
    ) -> bytes | None:
        """Wait until the result of an encoded query changes: see `Waits.wait`.

        Args:
            caller: Has the context variables for a query of the application.
        """

    @abstractmethod
    def peek(self, question: QueryCall, timeout: float) -> Any:
        """Read the member's local state immediately, from any thread."""

    @abstractmethod
    def applied_index(self) -> int:
        """Return the member's applied index, which may be up to a second old; -1 if it is not known yet."""

    @abstractmethod
    async def next_change(self, after: int) -> StateChange:
        """Wait indefinitely for a state change after the given log index."""

    @abstractmethod
    async def wait_for_leader(self, timeout: float) -> None:
        """Wait until there is a leader and the member has caught up with it."""

    @abstractmethod
    async def configuration(self) -> Configuration:
        """Return the committed configuration."""

    @abstractmethod
    async def change_membership(self, change: Change, timeout: float) -> None:
        """Change the members of the cluster."""

    @abstractmethod
    async def transfer_leadership(self, target: NodeId, timeout: float) -> NodeId:
        """Transfer the member's leadership, and return the new leader."""

    @abstractmethod
    async def upgrade(self, timeout: float) -> int:
        """Upgrade the cluster to this member's state machine version, and return the active version."""

    @abstractmethod
    async def snapshot(self, backup: Path | None, timeout: float) -> int:
        """Write a snapshot to the data directory or to a backup file, and return its index."""

    @abstractmethod
    def check(self) -> None:
        """If the member is unusable, raise the same exception that a request would raise."""

    @property
    @abstractmethod
    def epoch(self) -> int:
        """The latest epoch that this process knows: see `Requests.epoch`. Thread-safe."""

    @abstractmethod
    def outage(self) -> str:
        """Return why the cluster is known to be unavailable, or "". Thread-safe."""

    def member_name(self) -> str:
        """Return the name of the member in use, or the URL of a remote one; "" for none. Thread-safe."""
        return ""

    def restores(self) -> int:
        """Return how often this object has followed its cluster into a new epoch. Thread-safe."""
        return 0

    def loop(self) -> asyncio.AbstractEventLoop | None:
        """Return the loop to which all loops relay their requests, or None if only one loop may call."""
        return None

    def new_owner(self) -> str:
        """Return a unique name for the holder of a lock."""
        return f"{socket.gethostname()}/{os.getpid()}/{os.urandom(8).hex()}"


class MemberAccess(Access):
    """The interface between a `Replica` and its own member, with no failover to other members."""

    name: str

    @property
    @abstractmethod
    def failed(self) -> asyncio.Future[BaseException]:
        """A future that resolves when the member fails."""

    @property
    @abstractmethod
    def removed(self) -> asyncio.Future[str]:
        """A future that resolves when the member is removed from the cluster."""

    @abstractmethod
    def view(self) -> ClusterView | None:
        """Return the member's view of the cluster, or None before it has started. Thread-safe."""

    @abstractmethod
    async def present_view(self) -> ClusterView:
        """Return the view of the running member. Raises `Stopped` once it has stopped for good."""

    @abstractmethod
    def status(self, timeout: float) -> Status:
        """Return the member's status. Thread-safe."""

    @abstractmethod
    def listen(self) -> Future[int]:
        """Have the member record its commands. The future resolves to the index of the latest one."""

    @abstractmethod
    async def next_commands(self, after: int) -> CommandBatch:
        """Wait for the commands after an index, for a limited time."""

    @abstractmethod
    def running(self) -> Runtime:
        """Return the runtime of an in-process member. The caller must be on the member's event loop."""

    def member_name(self) -> str:
        return self.name

    def outage(self) -> str:
        view = self.view()
        return "there is no leader" if view is not None and view.leader is None else ""
