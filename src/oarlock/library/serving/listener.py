"""`RemoteService`: accepts remote clients on a member's `serve` address, and sends them heartbeats."""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, Busy, RequestError, RequestTimeout, UsageError
from oarlock.host.concurrency.cleanups import shielded
from oarlock.host.descriptors import is_in_reserve, open_files_max, raise_limit
from oarlock.host.forks import keep_from_children
from oarlock.host.listening import open_port
from oarlock.library.access import Access
from oarlock.library.backup_file import file_to_copy, read_backup
from oarlock.library.config_files import Credentials
from oarlock.library.in_thread import in_thread
from oarlock.library.remote.failures import Failure
from oarlock.library.remote.messages import (
    HEARTBEAT_SECONDS,
    OLDEST_VERSION,
    REQUEST_BYTES_MAX,
    VERSION,
    Connect,
    Heartbeat,
    encode,
    frame,
)
from oarlock.library.security import ServeSettings, secret_of
from oarlock.library.serving.connection import Connection
from oarlock.library.serving.frontend import Frontend
from oarlock.library.serving.opened_sessions import OpenedSessions
from oarlock.library.serving.service import Service
from oarlock.library.versions.rollout import MIGRATING
from oarlock.machine.built_in.sessions import SESSIONS_MAX, encode_close
from oarlock.machine.levels import LEVEL
from oarlock.machine.values.calls import Call, decode_call
from oarlock.node.history import logged_id
from oarlock.raft import NodeId
from oarlock.runtime.peer_messages import send, subscribe
from oarlock.runtime.startup import Step
from oarlock.tls import Acceptor, server_context, stop_listening
from oarlock.transport.tcp import listen_problem

_log = logging.getLogger("oarlock.library")

CONNECTIONS_MAX, CONNECTIONS_PER_HOST_MAX = 10_000, 2_000
SESSIONS_PER_HOST_MAX, SESSIONS_PER_CONNECTION_MAX = 2_000, 64
"""Limits on the open sessions that were opened through this member. The cluster-wide limit is 10,000."""
OPTIONAL_SESSIONS_BELOW = SESSIONS_MAX // 4
"""An optional connection opens a session only while the cluster has fewer. Optional connections and their
sessions are also counted apart against the limits above, so that they take nothing from ordinary ones."""
_TICK, _TICK_SECONDS = encode_close(0), 1.0
"""A command that only brings the cluster's time into the state, and the least time between two of them."""
GREETINGS_MAX = 1_000
"""Limit on unauthenticated connections. Above the limit, the oldest such connection is closed."""
GREETING_SECONDS = 10.0
_PROBE_SECONDS, _RETRY_SECONDS = 0.25, 0.02
"""The intervals of the quorum check, after a success and after a failure."""
_COMPLAINT_SECONDS = 60.0
"""Rejected clients retry for ever, so rejections are logged at most once in this period."""
_URL_MAX = 300
_BACKLOG = 1024
_decode_connect = msgpack_decoder(Connect).decode


class Serving(msgspec.Struct, frozen=True, tag="serving"):
    """An out-of-band message with the URL at which a member accepts remote clients."""

    url: str


class _Host(NamedTuple):
    """What the limits per host apply to: its ordinary connections, or its optional ones."""

    address: str
    optional: bool


def _host_of(connection: Connection) -> _Host:
    return _Host(connection.host, connection.optional)


class _Sessions:
    """The sessions of one client or host: those that are open, and the number that are being opened."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.ids: list[int] = []
        self.opening = 0

    def prune(self, exists: Callable[[int], bool]) -> int:
        self.ids = list(filter(exists, self.ids))
        return len(self.ids) + self.opening

    def is_full(self, exists: Callable[[int], bool]) -> bool:
        return len(self.ids) + self.opening >= self.limit and self.prune(exists) >= self.limit


class RemoteService(Service):
    """Serves the remote clients of one member. `run` has to run in the background.

    Args:
        admin: The interface to the member that executes the requests of admin clients.
        data_dir: Where the member keeps its snapshots, which admin clients fetch as backups.
    """

    greeting_bytes_max = 8192
    frame_bytes_max = REQUEST_BYTES_MAX

    def __init__(
        self, frontend: Frontend, settings: ServeSettings, admin: Access | None, data_dir: Path | None = None
    ) -> None:
        super().__init__(frontend)
        self._settings = settings
        self._admin = admin
        self._data_dir = data_dir
        self._backups: dict[Connection, tuple[int, Iterator[bytes]]] = {}
        """The backups in progress: the number of the next piece, and the remaining data."""
        self._loop = asyncio.get_running_loop()
        self._problem = "it has not reached a quorum yet"
        self._has_served = False
        frontend.runtime.startup.require(Step.CLIENTS, lambda: self._has_served)
        self._urls: dict[NodeId, str] = {}
        self._greeting: dict[Connection, asyncio.TimerHandle] = {}
        self._tokens: dict[Connection, tuple[bytes, bool]] = {}
        """The token of each client, and whether it gave admin rights."""
        self._per_host: Counter[_Host] = Counter()
        self._optional: dict[Connection, None] = {}
        self._sessions: dict[Connection | _Host, _Sessions] = {}
        self._opened = OpenedSessions(frontend)
        self._may_tick_at = 0.0
        self._opening = 0
        self._complained_at = -_COMPLAINT_SECONDS
        subscribe(frontend.runtime, Serving, self._learn)

    async def listen(self, parts: AsyncExitStack) -> None:
        """Open the port, and add the cleanup callbacks to `parts`. Raises `UsageError`."""
        address = self._settings.serve
        factory: Callable[[], asyncio.Protocol] = self.protocol
        parts.push_async_callback(self._stop)
        # If the member fails, a command may be the cause. Its client has to count that as a loss, so close
        # the connections without answering `Stopped`.
        self.frontend.runtime.failed.add_done_callback(lambda _: self.close())
        if address.tls:
            context = server_context(self._settings.serve_tls)
            factory = acceptor = Acceptor(context, self.protocol, GREETING_SECONDS, _rejection)
            parts.push_async_callback(acceptor.close)
        raise_limit()
        try:
            server = await open_port(factory, address.host, address.port, backlog=_BACKLOG)
        except OSError as error:
            raise UsageError(f"serve: cannot listen on {address}: {listen_problem(error)}") from None
        parts.push_async_callback(stop_listening, [server])
        for each in server.sockets:
            keep_from_children(each)

    async def _stop(self) -> None:
        """Tell the clients that this member stops. Otherwise, they would take that for a crash, and pause."""
        connections = [*self.connections]
        try:
            self.frontend.runtime.announce_stop()
            for connection in connections:
                connection.stop()
            await asyncio.sleep(0)  # uvloop only writes at the end of an iteration.
        finally:
            for connection in connections:
                connection.abort()
            self.close()

    def close(self) -> None:
        for connection in [*self._greeting, *self.connections]:
            connection.abort()

    async def run(self) -> None:
        """Check the quorum, and send heartbeats. Runs until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._check_quorum())
            while True:
                self._close_revoked()
                self._announce()
                self.broadcast(self._heartbeat())
                self._opened.prune()
                for host in [each for each in self._sessions if each not in self._per_host]:
                    if isinstance(host, _Host) and not self._sessions[host].prune(self._opened.is_open):
                        del self._sessions[host]
                await asyncio.sleep(HEARTBEAT_SECONDS)

    # ---- Connections

    def opened(self, connection: Connection) -> None:
        if len(self._greeting) >= GREETINGS_MAX or (self._greeting and is_in_reserve(connection.transport)):
            next(iter(self._greeting)).abort()
        self._greeting[connection] = self._loop.call_later(GREETING_SECONDS, connection.abort)

    def accept(self, connection: Connection, greeting: bytes) -> None:
        try:
            hello = _decode_connect(greeting)
        except DECODE_ERRORS:
            raise UsageError("this port is for clients from oarlock.connect, not for members") from None
        if hello.oldest_version > VERSION or hello.version < OLDEST_VERSION:
            raise UsageError(
                f"it speaks versions {OLDEST_VERSION} to {VERSION} of the protocol, and the client "
                f"{hello.oldest_version} to {hello.version}: upgrade Oarlock on the older side"
            )
        try:
            is_admin = self._settings.is_admin(hello.token)
        except PermissionError as error:
            self._complain(connection, error)
            raise UsageError(str(error)) from None
        except UsageError as error:
            self._complain(connection, error)
            raise Busy("it cannot read its token file") from None
        connection.optional = hello.optional
        self._check_room(connection)
        self._greeting.pop(connection).cancel()
        self.connections[connection] = None
        self._per_host[_host_of(connection)] += 1
        if connection.optional:
            self._optional[connection] = None
        if isinstance(self._settings.token_file, Credentials):  # A plain token file revokes nothing.
            self._tokens[connection] = secret_of(hello.token), is_admin
        connection.admin = self._admin if is_admin else None
        connection.notify(self._heartbeat())

    def _check_room(self, connection: Connection) -> None:
        """Raise `Busy` if a connection would exceed a limit."""
        if connection.optional:
            is_full = len(self.connections) >= min(CONNECTIONS_MAX, open_files_max()) // 2
        else:
            is_full = len(self.connections) - len(self._optional) >= CONNECTIONS_MAX
        if is_in_reserve(connection.transport):
            is_full = True
            for each in list(self._optional):  # The client's next attempt gets one of their descriptors.
                each.abort()
        if is_full:
            raise Busy(
                f"it has too many connections: the limit is {CONNECTIONS_MAX:,}, or that on open files"
            )
        if self._per_host[_host_of(connection)] >= CONNECTIONS_PER_HOST_MAX:
            raise Busy(
                f"it has too many connections from this host: the limit is {CONNECTIONS_PER_HOST_MAX:,}"
            )

    def closed(self, connection: Connection) -> None:
        if (timer := self._greeting.pop(connection, None)) is not None:
            timer.cancel()
        if connection in self.connections:
            host = _host_of(connection)
            self._per_host[host] -= 1
            if not self._per_host[host]:
                del self._per_host[host]
        self._optional.pop(connection, None)
        self._sessions.pop(connection, None)
        self._backups.pop(connection, None)
        self._tokens.pop(connection, None)
        super().closed(connection)

    def _close_revoked(self) -> None:
        """Close the connections whose token was deleted or has other rights. Their clients log in again."""
        for token, was_admin in set(self._tokens.values()):
            try:
                with suppress(PermissionError):
                    if self._settings.is_admin(token.decode()) == was_admin:
                        continue
            except UsageError:
                return  # the file is being replaced, or has a mistake: that revokes nothing
            for connection in [each for each, used in self._tokens.items() if used == (token, was_admin)]:
                connection.abort()

    def _complain(self, connection: Connection, error: Exception) -> None:
        if self._loop.time() >= self._complained_at + _COMPLAINT_SECONDS:
            self._complained_at = self._loop.time()
            _log.warning("rejected a client at %s: %s", connection.host, error)

    # ---- Requests

    def check_backup(self) -> None:
        raise UsageError("a remote client cannot write a backup: run `oarlock replica backup`")

    def check_status(self, connection: Connection) -> None:
        if self._settings.token_file or self._settings.serve.tls:  # otherwise, it is open to this machine
            connection.require_admin()

    async def read_backup(self, connection: Connection, piece: int, timeout: float) -> bytes:
        if self._data_dir is None:
            raise UsageError("this member keeps its state in memory, so it has no backup to send")
        expected, chunks = self._backups.pop(connection, (0, iter(())))
        if not piece:
            save = partial(connection.require_admin().snapshot, timeout=timeout)
            snapshot, chunks = await in_thread(read_backup, await file_to_copy(self._data_dir, save))
            data = encode(snapshot)
        elif piece == expected:
            data = await in_thread(lambda: next(filter(None, chunks), b""))
        else:
            raise RequestError("the connection changed during the backup: try again")
        self._backups[connection] = piece + 1, chunks
        return data

    def note_command(self, call: Call) -> None:
        self._opened.note(call)

    async def open_session(self, connection: Connection, call: Call, data: bytes, timeout: float) -> bytes:
        quotas = (
            self._sessions.setdefault(connection, _Sessions(SESSIONS_PER_CONNECTION_MAX)),
            self._sessions.setdefault(_host_of(connection), _Sessions(SESSIONS_PER_HOST_MAX)),
        )
        if any(each.is_full(self._opened.is_open) for each in quotas):
            await self._expire_sessions(timeout)
        sessions = self.frontend.machine.session_count + self._opening
        if connection.optional and sessions >= OPTIONAL_SESSIONS_BELOW:
            raise Busy(
                f"the cluster has {sessions} open sessions, and keeps the rest for ordinary connections"
            )
        for quota, who in zip(quotas, ("client", "host"), strict=True):
            if quota.is_full(self._opened.is_open):
                raise Busy(
                    f"this {who} has {quota.limit} open sessions: close some, or wait until they expire"
                )
        # A separate task, so that the session is counted even if the client cancels or disconnects.
        opening = self._loop.create_task(self.frontend.send(call, data, max(timeout, GREETING_SECONDS)))
        self._opening += 1
        for quota in quotas:
            quota.opening += 1

        def count(_: object) -> None:
            self._opening -= 1
            for quota in quotas:
                quota.opening -= 1
            if not opening.cancelled() and opening.exception() is None:
                id_ = msgspec.msgpack.decode(opening.result())
                self._opened.add(id_, call)
                for quota in quotas:
                    quota.ids.append(id_)

        opening.add_done_callback(count)
        return await shielded(opening)

    async def _expire_sessions(self, timeout: float) -> None:
        """Log a command, because sessions only expire with one, and the refused clients may be the last."""
        if self._loop.time() >= self._may_tick_at:
            self._may_tick_at = self._loop.time() + _TICK_SECONDS
            with suppress(RequestError):
                await self.frontend.send(decode_call(_TICK), _TICK, min(timeout / 2, _TICK_SECONDS))

    # ---- Heartbeats

    async def _check_quorum(self) -> None:
        """Periodically run a read barrier, which fails if this member is partitioned, lagging or halted."""
        frontend, runtime = self.frontend, self.frontend.runtime
        # Clients stay through an ordinary election, instead of all reconnecting at once.
        timeout = max(HEARTBEAT_SECONDS, 3 * frontend.runtime.raft.config.election_timeout)
        announced: tuple[object, ...] = ()
        while True:
            try:
                await self._reach_quorum(timeout)
                # With a database, a member goes on applying the log while it stands by.
                router = frontend.reads.router if frontend.machine.logs_statements else None
                if not runtime.stands_by and (router is None or router.is_local):
                    frontend.reads.check_readable()
                problem = "its link to the leader is too slow" if frontend.runtime.forwards_slowly else ""
            except RequestTimeout as error:
                problem = self._explain(error)
            except RequestError as error:
                problem = str(error)
            history_id = logged_id(runtime.raft)
            if (news := (problem, history_id, runtime.leader_id, runtime.owner.is_contested())) != announced:
                self._problem, announced = problem, news
                self._has_served |= not problem
                self._announce()
                self.broadcast(self._heartbeat())
            if problem or history_id:
                await asyncio.sleep(_RETRY_SECONDS if problem else _PROBE_SECONDS)
                continue
            with suppress(TimeoutError, RequestError):  # without the ID, a client cannot recognize a restore
                async with asyncio.timeout(_PROBE_SECONDS):
                    await frontend.runtime.until(lambda: bool(logged_id(frontend.runtime.raft)))

    def _explain(self, timeout: RequestTimeout) -> str:
        """Say why a read barrier has timed out. It needs a quorum, and then waits for committed entries."""
        runtime, router = self.frontend.runtime, self.frontend.reads.router
        why = MIGRATING if timeout._why == MIGRATING else runtime.owner.services.explain_wait()
        if router is not None and runtime.stands_by:  # It does not wait for entries, but for another build.
            why = router.obstacle() or why
        if not why and runtime.applied_index < runtime.commit_index:
            why = "it has yet to apply earlier commands"
        return why if why and runtime.leader_id else "it cannot reach a quorum"

    async def _reach_quorum(self, timeout: float) -> None:
        """Run a read barrier, with a second chance while a full link may be losing its messages.

        Clients that left would send their large commands again, and make the backlog worse.
        """
        try:
            await self.frontend.reads.routed_barrier(timeout, is_query=False)
        except RequestTimeout:
            if not self.frontend.runtime.has_backlog:
                raise
            await self.frontend.reads.routed_barrier(2 * timeout, is_query=False)

    def _announce(self) -> None:
        runtime = self.frontend.runtime
        for url in self._settings.advertised:
            send(runtime, Serving(url), runtime.others)

    def _learn(self, sender: NodeId, message: Serving) -> None:
        if len(message.url) <= _URL_MAX and self._urls.get(sender) != message.url:
            self._urls[sender] = message.url
            self._announce()
            self.broadcast(self._heartbeat())

    def _heartbeat(self) -> bytes:
        runtime = self.frontend.runtime
        self._urls = {
            member: url for member, url in self._urls.items() if member in runtime.configuration.ids
        }
        urls = (*self._settings.advertised, *sorted(self._urls.values()))
        index = self.frontend.reads.index
        problem = self._problem or ("" if self.frontend.features.logged else "its cluster is still starting")
        history_id, epoch = logged_id(runtime.raft), self.frontend.machine.extensions.epoch
        return frame(
            0,
            Heartbeat(
                VERSION,
                runtime.cluster_id,
                index,
                problem,
                urls,
                history_id,
                epoch.number,
                epoch.origin,
                self._urls.get(runtime.leader_id, ""),
                self.frontend.machine.schema_checksum,
                LEVEL,
                runtime.owner.parent_history_id,
                runtime.owner.is_contested(),
                self.frontend.interface_checksum,
            ),
        )


def _rejection(why: str) -> bytes:
    return frame(0, Failure.of(UsageError(why)))
