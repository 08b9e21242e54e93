"""Workloads: which state machine a simulated cluster replicates, and what its clients request.

A workload has a server side and a client side. `Workload.serve` handles one request at one member, using
production code. `Workload.client` is a coroutine that sends requests sequentially and records each call and
its outcome. After the run, `Workload.judge` checks the recorded calls.

A request has one of three outcomes:

- The request succeeds with a response.
- The request fails and definitely has no effect.
- The request gets no response, so its outcome is unknown.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Protocol

import msgspec

from oarlock.errors import OarlockError, OutcomeUnknown
from oarlock.machine import Machine
from oarlock.machine.built_in.sessions import CLOSE
from oarlock.machine.values import calls
from oarlock.runtime.runtime import Runtime
from oarlock.sim.checks.history import Call, HistoryVerdict, Recorder
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.member import SimMember
from oarlock.sim.engine.network import ConnectionRefused, Reply

CLIENT_PORT = "client"
CLIENTS = "c"
"""The clients' host. Faults may partition the clients' host, but never stop it."""


class MemberResponse(msgspec.Struct, frozen=True):
    """A simulated member's response to a client: a result or an error."""

    result: Any = None
    error: str = ""
    unknown: bool = False
    """For an error, whether the request may have been executed, or may be executed later."""
    kind: str = ""
    """For an error from `oarlock.errors`, the name of its type."""


class RequestFailed(Exception):
    """A simulated client's request timed out or failed.

    Attributes:
        unknown: whether the request may have been executed, or may still be executed later.
        kind: the name of the error's type at the member, such as "NoSpace"; "" if there was no such error.
    """

    def __init__(self, why: str, *, unknown: bool, kind: str = "") -> None:
        super().__init__(why)
        self.unknown = unknown
        self.kind = kind


class Workload(Protocol):
    """Defines a simulated cluster's state machine and clients, and checks the clients' responses.

    A workload may also have a method `filler(size)`, which returns a command of about that many bytes that
    has no effect. Without one, its runs have no large commands. Its method `environment(world, directory)`,
    if it has one, returns a context manager that encloses the run.
    """

    def make_machine(self, directory: Path) -> Machine:
        """Create or open a member's state machine, for a new process."""

    def serve(
        self, member: SimMember, runtime: Runtime, request: Any, answer: Callable[[MemberResponse], None]
    ) -> None:
        """Handle one request in the member's process, calling `answer` once, immediately or later."""

    async def client(self, client: Client) -> None:
        """Send requests until `client.stopping` is set."""

    async def final(self, client: Client) -> None:
        """Read everything after the cluster has recovered, so that lost data is noticed."""

    def judge(self, recorder: Recorder, cluster: Cluster) -> HistoryVerdict:
        """Check the clients' history and the members' final data."""


class Client:
    """A simulated client, which sends requests, draws random values, waits and records calls.

    Attributes:
        number: the client's number, starting at 0.
        stopping: whether the client must finish the current request and send no more.
        seen: what the client last saw of each key: its value or its revision, depending on the workload.
    """

    def __init__(self, cluster: Cluster, recorder: Recorder, number: int, name: str = "") -> None:
        self.cluster = cluster
        self.parameters = cluster.parameters
        self.recorder = recorder
        self.number = number
        self.random = cluster.world.stream(f"client/{name or number}")
        self.stopping = False
        self.seen: dict[str, Any] = {}
        self._stages = 0
        self._finished_jobs: Callable[[], int] | None = None
        self._target = ""

    @property
    def now(self) -> float:
        return self.cluster.world.now

    def progress(self) -> int:
        """Return a number that grows whenever the last client has earned a new time limit."""
        return self._stages + (0 if self._finished_jobs is None else self._finished_jobs())

    def begin_stage(self) -> None:
        """Give the rest of the last client's work a time limit of its own."""
        self._stages += 1

    def begin_draining(self, finished_jobs: Callable[[], int]) -> None:
        """Give the last client more time for as long as the number of distinct finished jobs grows."""
        self._finished_jobs = finished_jobs

    def log(self, kind: str, text: str) -> None:
        self.cluster.world.note(f"c{self.number}", kind, text)

    async def think(self) -> None:
        await asyncio.sleep(self.random.expovariate(1 / self.parameters.think_seconds))

    @contextmanager
    def calling(
        self,
        text: str,
        name: str,
        arguments: tuple[Any, ...],
        *,
        key: str | None = None,
        lane: str = "",
        reads: bool = False,
    ) -> Iterator[Call]:
        """Record a call. If the block raises `RequestFailed`, record the failure and suppress the exception.

        Args:
            text: describes the call in the event log.
            lane: a name that distinguishes this request from the client's other concurrent requests.
            reads: whether the request is read-only, in which case its outcome is never unknown.
        """
        who = lane or self.number
        call = self.recorder.call(who, key, name, arguments, self.now)
        self.log("call", text)
        try:
            yield call
        except RequestFailed as error:
            self.recorder.failed(who, call, unknown=error.unknown and not reads)
            self.log("fail", f"{text}: {error}")

    def returned(self, call: Call, result: Any, text: str, *, alone: bool = False) -> None:
        """Record a response.

        `alone` means that the member served the request without contacting its peers.
        """
        self.recorder.returned(call, result, self.now, alone=alone)
        self.log("reply", text)

    async def insist(self, member: SimMember, ask: Callable[[], Awaitable[object]]) -> None:
        """Retry `ask` until it returns a true value or the member is removed."""
        while not await ask():
            await self.think()
            if member not in self.cluster.participants():
                break

    async def ask(self, request: Any, *, target: str | None = None) -> Any:
        """Send a request to `target`, which defaults to the member used last or to a random member.

        Raises:
            RequestFailed: the request timed out or failed.
        """
        names = list(self.cluster.members)
        if target is None and (self._target not in names or self.random.random() < 0.1):
            self._target = self.random.choice(names)
        name = self._target if target is None else target
        host = self.cluster.members[name].host.name
        try:
            # Outlast the member's own timeout, so that the client receives the reason for a failure.
            answer = await self.cluster.network.call(
                CLIENTS, host, CLIENT_PORT, request, self.parameters.request_timeout * 1.5
            )
        except ConnectionRefused as error:
            self._target = ""
            raise RequestFailed(str(error), unknown=False) from None
        except TimeoutError:
            self._target = ""
            raise RequestFailed(f"{name} does not answer", unknown=True) from None
        if answer.error:
            self._target = ""
            raise RequestFailed(answer.error, unknown=answer.unknown, kind=answer.kind)
        return answer.result


def serving(workload: Workload) -> Callable[[SimMember], None]:
    """Return the callback that starts serving clients in a member's process."""

    def serve(member: SimMember) -> None:
        def handle(source: str, request: Any, answer: Reply) -> None:
            if member.runtime is None:
                answer(MemberResponse(error="the member is starting"))
                return
            workload.serve(member, member.runtime, request, answer)

        member.host.ports[CLIENT_PORT] = handle
        if started := getattr(workload, "member_started", None):
            started(member)

    return serve


def padded_close(size: int) -> bytes:
    """Return a filler for a `StateMachine`: a large command that closes a session which does not exist."""
    return calls.encode_decoded(calls.Call(CLOSE, [msgspec.Raw(msgspec.msgpack.encode(bytes(size)))]))


def failed(error: BaseException) -> MemberResponse:
    """Convert an error to a `MemberResponse`."""
    kind = type(error).__name__
    unexpected = isinstance(error, OutcomeUnknown) or not isinstance(error, OarlockError)
    unknown = unexpected or bool(getattr(error, "outcome_unknown", False))
    return MemberResponse(error=f"{kind}: {error}", unknown=unknown, kind=kind)


def read(
    member: SimMember,
    runtime: Runtime,
    serve_read: Callable[[], Any],
    answer: Callable[[MemberResponse], None],
    *,
    max_staleness: float = 0.0,
) -> None:
    """Serve a read at a member, as `Runtime.read_barrier` does, and check that it is fresh enough.

    Args:
        serve_read: called when the local state may be read; returns the answer.
        max_staleness: as in `read_barrier`.
    """
    served = member.observer.reading(member, max_staleness)

    def on_ready(error: BaseException | None) -> None:
        if error is not None:
            answer(msgspec.structs.replace(failed(error), unknown=False))  # a read changes nothing
            return
        served()
        answer(MemberResponse(serve_read()))

    runtime.read_barrier(on_ready, max_staleness=max_staleness)
