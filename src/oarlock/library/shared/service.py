"""`SharedService`: serves the workers in the member's process, and exits when none is connected.

The process also exits when a deployment has replaced the code of the state machine. The workers then start
another process, which imports the new code.
"""

import asyncio
import logging
import signal
import socket
from collections.abc import Iterable
from typing import cast

from msgspec.structs import replace

from oarlock.errors import DECODE_ERRORS, Busy, Stopped, UsageError
from oarlock.host.descriptors import open_files_max
from oarlock.host.forks import keep_from_children
from oarlock.library.access import ClusterView
from oarlock.library.member.local import LocalAccess
from oarlock.library.remote.interface import schema_for_callers
from oarlock.library.remote.messages import HEARTBEAT_SECONDS, VERSION, Listen, ListenerRequest, encode, frame
from oarlock.library.serving.connection import Connection
from oarlock.library.serving.listener import OPTIONAL_SESSIONS_BELOW
from oarlock.library.serving.service import Service
from oarlock.library.shared.messages import Hello, StatusUpdate, decode_greeting
from oarlock.library.shared.orm_listeners import MemberListeners
from oarlock.library.source_code import code_of
from oarlock.machine.levels import LEVEL
from oarlock.machine.values.calls import Call
from oarlock.node.parting import may_pass_vote
from oarlock.wire.framing import FRAME_BYTES_MAX

_log = logging.getLogger("oarlock.library")

LINGER_SECONDS = 3.0
"""How long the member waits for a worker before it shuts down: web servers replace workers one by one."""
STARTER_SECONDS = 3.0
"""How long the member expects the worker that has started it. That worker may have died meanwhile."""
_POLL_SECONDS = 0.05
"""How often the member checks for a new leader or configuration."""


class SharedService(Service):
    """Serves the worker processes that share one member (``shared=True``).

    Args:
        greeting: The message with which a worker started this process. It describes the member.
        files: With a build: the `imported_files` of this process.
    """

    greeting_bytes_max = frame_bytes_max = FRAME_BYTES_MAX

    def __init__(self, access: LocalAccess, greeting: Hello, files: dict[bytes, int]) -> None:
        super().__init__(access.frontend)
        self._access, self._removed = access, access.removed
        self._greeting = greeting
        self._files, self._build = files, greeting.build_with(files)
        self._listeners = MemberListeners(
            greeting.settings.build, greeting.code, access.frontend.machine.backend.machine
        )
        self._codes: dict[Connection, int] = {}
        """The checksum of each worker's code."""
        self._builds: dict[Connection, tuple[str, int]] = {}
        self._overlapping: set[Connection] = set()
        """The workers with `Hello.may_overlap`."""
        self._early: set[Connection] = set()
        """The workers that have connected before the epoch was logged, and so may know an earlier one."""
        self._departure = access.started().departure
        self._held: socket.socket | None = None
        """The connection of the last worker, which waits for its end: see `SharedLink._wait_for_release`."""
        self._linger = LINGER_SECONDS
        self._exit = asyncio.Event()
        self._timer = self._loop.call_later(self._linger, self._exit.set)
        self._expects_starter = True
        """Whether the worker that has started this process may still connect. Others can overtake it."""
        self._loop.call_later(STARTER_SECONDS, self._give_up_on_starter)
        self._update: StatusUpdate | None = None
        self._updated_at = 0.0
        self._checked_sources: tuple[object, ...] = ()

    async def serve(self, listener: socket.socket) -> None:
        """Serve workers until none has been connected for a while, or the member cannot continue."""
        for number in (signal.SIGINT, signal.SIGTERM):
            self._loop.add_signal_handler(number, self._stop_lingering)
        self._access.failed.add_done_callback(self._fail)
        server = await self._loop.create_unix_server(self.protocol, sock=listener)
        updating = asyncio.create_task(self._send_updates())
        await self._exit.wait()
        if self._codes:
            self._departure.expect_restart()  # These workers start the next process.
        updating.cancel()
        server.close()
        for connection in list(self.connections):
            connection.abort()  # its worker retries the requests in flight on the next process

    def accept(self, connection: Connection, greeting: bytes) -> None:
        try:
            worker = decode_greeting(greeting)
        except DECODE_ERRORS:
            raise UsageError(
                "another version of Oarlock runs the shared member: stop all processes that use it, and "
                "start them again"
            ) from None
        self._greeting.check(worker)
        connection.admin = self._access
        connection.has_same_code = worker.code == self._access.code
        if worker.optional:
            return self._accept_optional(connection)
        self._codes[connection] = worker.code
        self._builds[connection] = worker.build_with(self._files)
        if (worker.code, self._builds[connection]) == (self._greeting.code, self._build):
            self._expects_starter = False
        if worker.may_overlap:
            self._overlapping.add(connection)
        if self._epoch is None:
            self._early.add(connection)
        self._timer.cancel()
        self._access.has_worker = True  # It stays so, because a reload should not move the leadership.
        self._departure.cancel()
        self._exit_if_outdated()
        if not self._exiting:
            self.release_worker()
            connection.notify(frame(0, self._current_update()))
        self.connections[connection] = None

    def _accept_optional(self, connection: Connection) -> None:
        # Most descriptors are kept for the workers' first connections, and for the member's files.
        if self._exiting or len(self.connections) >= open_files_max() // 4:
            raise Busy("the shared member takes no further connections of its workers")
        connection.optional = True
        connection.notify(frame(0, self._current_update()))
        self.connections[connection] = None

    def closed(self, connection: Connection) -> None:
        super().closed(connection)
        self._early.discard(connection)
        self._builds.pop(connection, None)
        if self._codes.pop(connection, None) is not None and not self._exit.is_set():
            self._exit_if_outdated()
            if not self._codes:
                self._prepare_to_stop(connection)
            elif self._exit.is_set():
                self._hold(connection)
        self._overlapping.discard(connection)

    def release_worker(self) -> None:
        """Let the last worker exit, because the member has stopped, or has another worker."""
        if self._held is not None:
            self._held.close()
            self._held = None

    def _prepare_to_stop(self, last: Connection) -> None:
        self._departure.expect()
        expected = self._greeting.settings.origin.bootstrap_expect
        is_waiting = self._hold(last)
        # Lingering would only delay a successor that starts once the waiting worker has exited.
        expects_worker = not is_waiting or last in self._overlapping
        loses_vote = bool(expected) and may_pass_vote(self._access.started(), expected)
        seconds = self._linger if expects_worker or loses_vote else 0.0
        self._timer = self._loop.call_later(seconds, self._exit.set)

    def _hold(self, connection: Connection) -> bool:
        """Keep a worker's connection open until `release_worker`. Return whether the worker waits."""
        try:
            self._held = held = connection.transport.get_extra_info("socket").dup()
            keep_from_children(held)
            # A waiting worker discards this byte. If the worker is gone, the call fails.
            held.send(b"\0", getattr(socket, "MSG_NOSIGNAL", 0))
        except OSError:
            return False
        return True

    def knows_epoch(self, connection: Connection) -> bool:
        return connection not in self._early

    async def open_session(self, connection: Connection, call: Call, data: bytes, timeout: float) -> bytes:
        if connection.optional and self.frontend.machine.session_count >= OPTIONAL_SESSIONS_BELOW:
            raise Busy("the cluster keeps its remaining sessions for ordinary connections")
        return await super().open_session(connection, call, data, timeout)

    async def answer_listener(self, request: ListenerRequest, timeout: float) -> bytes:
        if isinstance(request, Listen):
            return self._access.feed.listen().last.to_bytes(8)
        batch = await self._access.feed.read(request.after, timeout)
        if batch.records and request.interface != self.frontend.interface_checksum:
            batch = replace(batch, schema=schema_for_callers(self.frontend.machine))
        return encode(batch)

    def should_report(self, error: BaseException) -> bool:
        return not (isinstance(error, Stopped) and self._exiting) or self._removed.done()

    def before_responses(self) -> None:
        if self._view_sources() != self._checked_sources:
            self._current_update()  # A worker has to see a change that it has made.

    def _stop_lingering(self) -> None:
        """Handle a signal: exit as soon as no worker is connected, without the usual grace period."""
        self._linger = 0.0
        if not self._codes:
            self._exit.set()

    def _give_up_on_starter(self) -> None:
        if self._expects_starter and not self._exiting:
            self._expects_starter = False
            self._exit_if_outdated()

    def _exit_if_outdated(self) -> None:
        """Exit if this process runs outdated code, and a restart would load the code that the workers run."""
        builds, build = set(self._builds.values()), self._build
        if builds - {build}:
            # An old worker would start the new files under the old name, so the last one has to be gone.
            if build not in builds and not self._expects_starter:
                _log.warning("the workers have another build, so the shared member restarts")
                self._exit.set()
            return
        own, codes = self._access.code, set(self._codes.values())
        # The first worker may have imported older files: for it, a new process would be no different.
        deserted = codes.isdisjoint({own, self._greeting.code}) and not self._expects_starter
        if codes - {own} and (deserted or code_of(self._access.sources) != own):
            _log.warning("the code of the state machine has changed, so the shared member restarts")
            self._exit.set()

    @property
    def _exiting(self) -> bool:
        # Requests fail as soon as the runtime does, one iteration before `LocalAccess.failed` completes.
        return self._exit.is_set() or self.frontend.runtime.failed.done()

    def _fail(self, failed: asyncio.Future[BaseException]) -> None:
        _log.error("the shared member cannot continue, and is started again: %s", failed.result())
        self._exit.set()

    # ---- Status updates

    @property
    def _epoch(self) -> int | None:
        return self._access.epoch if self.frontend.features.logged else None

    def _view_sources(self) -> tuple[object, ...]:
        """Return what the view depends on, apart from the unreachable members, which only a timer changes."""
        runtime = self.frontend.runtime
        raft = runtime.raft
        return (
            raft.term,
            raft.leader_id,
            raft.configuration,
            raft.committed_configuration,
            runtime.is_cut_off,
            self._removed.done(),
            self._epoch,
        )

    def _current_update(self) -> StatusUpdate:
        """Return the member's status, and send it to all workers if the cluster view has changed."""
        update, access = self._update, self._access
        self._checked_sources = self._view_sources()
        if (
            update is None
            or (update.view, update.epoch) != (access.view(), self._epoch)
            or self._removed.done() != bool(update.removed)
        ):
            return self._send_update(self.connections)
        return update

    async def _send_updates(self) -> None:
        while True:
            self._current_update()
            if self._loop.time() >= self._updated_at + HEARTBEAT_SECONDS:
                self._send_update(each for each in self.connections if not each.optional)
            await asyncio.sleep(_POLL_SECONDS)

    def _send_update(self, connections: Iterable[Connection]) -> StatusUpdate:
        view = cast(ClusterView, self._access.view())  # the member has started
        removed = self._removed.result() if self._removed.done() else ""
        update = StatusUpdate(
            view,
            self._access.status(0.0),
            removed,
            VERSION,
            self._epoch,
            self.frontend.interface_checksum,
            LEVEL,
            1 if self._update is None else self._update.number + 1,
            self._listeners.describe(self.frontend.machine.version),
        )
        self._update, self._updated_at = update, self._loop.time()
        message = frame(0, update)
        for connection in connections:
            connection.notify(message)
        return update
