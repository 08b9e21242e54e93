"""`SharedAccess`: lets a `Replica` use a member in a separate process, and restarts that process."""

import asyncio
import logging
import os
import socket
from bisect import insort
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from operator import attrgetter
from pathlib import Path
from typing import Any, NoReturn, cast
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from oarlock.errors import OarlockError, RequestTimeout, Stopped, UsageError
from oarlock.host.blocking_streams import Broken, Stream
from oarlock.host.clock import monotonic
from oarlock.host.concurrency.background import allow_at_exit
from oarlock.host.concurrency.cleanups import shielded
from oarlock.host.concurrency.loop_affinity import running_loop
from oarlock.host.concurrency.relay import is_inline
from oarlock.host.forks import keep_from_children
from oarlock.host.web_servers import gunicorn_master, is_worker_recycled
from oarlock.library import type_reference
from oarlock.library.access import CLOSED, NOT_STARTED, ClusterView, Decode, MemberAccess, claiming
from oarlock.library.applied_commands import POLL_SECONDS, CommandBatch
from oarlock.library.member.assembly import Assembly
from oarlock.library.remote.access import LinkAccess
from oarlock.library.remote.channel import Channel
from oarlock.library.remote.failures import Failure, FindClass, any_imported, with_lazy_imports
from oarlock.library.remote.interface import Interface
from oarlock.library.remote.lane import Detour
from oarlock.library.remote.messages import Listen, NextCommands, Request, Result, encode, frame
from oarlock.library.remote.pool import PooledLink
from oarlock.library.remote.protocol.caller import GRACE_SECONDS
from oarlock.library.remote.protocol.conversation import LARGE_BYTES, Conversation, Deadlines
from oarlock.library.remote.protocol.seen import Seen
from oarlock.library.serving.overload import is_renewal
from oarlock.library.shared.loop_channel import LoopChannel
from oarlock.library.shared.loop_commands import COMMAND_BYTES_MAX, CommandOrder, DirectCommand
from oarlock.library.shared.messages import (
    Hello,
    Process,
    Start,
    Starting,
    StatusUpdate,
    decode_batch,
    decode_response,
)
from oarlock.library.shared.orm_listeners import ListenerCheck
from oarlock.library.shared.rendezvous import connect, socket_path
from oarlock.library.source_code import code_of, source_files
from oarlock.library.type_reference import Program, TypeReference
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.tenure import runs_application
from oarlock.machine.evolution.nodes import ClassSchema
from oarlock.machine.levels import OLDEST_PEER_LEVEL
from oarlock.machine.recent_commands import CommandRecord
from oarlock.machine.values.calls import decode_call
from oarlock.node.parting import STOP_SECONDS
from oarlock.raft import Configuration
from oarlock.runtime.status import Status, ended

_log = logging.getLogger("oarlock.library")

_SILENCE_SECONDS = 5.0
"""Maximum age of the cached status. A member process that dies is usually replaced within this time."""
_PAUSE_SECONDS, _PAUSE_SECONDS_MAX = 1.0, 10.0
"""Delay before restarting a member process that exited immediately. The delay doubles with each failure."""
_ATTEMPTS_MAX = 6
"""Limit on connection attempts that end without a response, as happens while the member process exits."""
_EXITING_SECONDS = 0.1
"""How long to wait for an exiting member process to stop listening. The wait grows with each attempt."""
_RELEASE_SECONDS = 600.0
"""How long a worker waits for the member's stop, which may hand over a large state and write a snapshot."""
QUIET_SECONDS = 5.0
"""How long a worker waits for its member before it says so, and the least time between two such lines."""
_LOADING_SECONDS = 20.0
"""How long a worker is quiet about a member that names no obstacle. gunicorn kills a worker after 30 s."""
_NOTICE_SECONDS = 4.0
"""After this time, which is more than the member lingers, the worker warns that it still waits."""
_WAITS_FOR_STOP = (
    "this worker waits for the shared member in %s to stop, which may write a snapshot first: do not kill it"
)
READS_PER_CONNECTION = 20
"""A loop gets its own connection after so many calls, because some servers start a loop for each request."""

_started: set[SharedAccess] = set()
"""A program may start a member only to keep it running, and drop the `Replica`."""

Removals = dict[asyncio.AbstractEventLoop, asyncio.Future[str]]
"""The future of `Replica.removed` on each loop that has asked for it."""


class SharedLink(PooledLink):
    """A worker's connection to the member's process.

    Attributes:
        updated_at: When the link's latest report arrived, on the event loop's clock.
    """

    def __init__(
        self, directory: Path, start: Start, find_class: FindClass, seen: Seen, removals: Removals
    ) -> None:
        super().__init__(find_class, seen)
        self._updates: list[StatusUpdate] = []
        self.updated_at = 0.0
        self._removals = removals
        self._directory = directory
        greeting = replace(start.greeting, process=Process.current())
        self._start = encode(replace(start, greeting=greeting, master=gunicorn_master()))
        self._greeting = frame(0, greeting)
        self._optional_greeting = frame(0, replace(start.greeting, files={}, optional=True))
        self._path = ""
        self._reason = ""
        """What the member's process waits for, while it starts."""
        self._loop_channel: LoopChannel | None = None
        self._reader: asyncio.AbstractEventLoop | None = None
        self._relayed_calls = 0
        """How many calls in a row `_reader` has passed to the link."""
        self._accepted: Channel | None = None
        self._batches: dict[int, asyncio.Task[CommandBatch]] = {}
        """The requests for commands by their index. Listeners that are equally far share one."""

    @property
    def update(self) -> StatusUpdate | None:
        """The member's latest report on any connection of this process; None before the first."""
        return self._updates[-1] if self._updates else None

    @property
    def is_silent(self) -> bool:
        """Whether the member's latest report is too old to be trusted."""
        return self.loop.time() - self.updated_at > _SILENCE_SECONDS

    def obstacle(self) -> str:
        return "the member's process has not started yet" + (self._reason and f": {self._reason}")

    def outage(self) -> str:
        status = None if (update := self.update) is None else update.status
        build = status.machine.build if status and status.leader and status.machine else None
        return (build and build.outage) or (status and status.waiting) or super().outage()

    async def _stay_connected(self) -> None:
        attempts, pause = 0, _PAUSE_SECONDS
        while True:
            began = self.loop.time()
            try:
                if await self._use_process():
                    attempts, pause = 0, _PAUSE_SECONDS
                    await asyncio.sleep(began + _PAUSE_SECONDS - self.loop.time())
                    continue
                attempts += 1
                if attempts < _ATTEMPTS_MAX:
                    await asyncio.sleep(attempts * _EXITING_SECONDS)
                    continue
                raise Stopped("the member's process exits whenever it starts: see its log output")
            except (OarlockError, OSError) as error:
                _log.warning("the shared member cannot be used, next attempt in %g s: %s", pause, error)
                self._reject(Stopped(f"the member cannot start again: {error}") if self.update else error)
            await asyncio.sleep(pause)
            pause = min(2 * pause, _PAUSE_SECONDS_MAX)
            self._resume()

    async def _use_process(self) -> bool:
        """Connect to the member, starting it if necessary. On disconnect, return whether it was usable."""
        reporting = self.loop.create_task(self._report_wait())
        try:
            return await self._talk(await connect(self._directory, self._start))
        finally:
            reporting.cancel()
            self._reason = ""

    async def _report_wait(self) -> None:
        former, reported, began = self._accepted, "", self.loop.time()
        await asyncio.sleep(QUIET_SECONDS)
        while self._accepted is former:
            reason = self._reason
            if not reason and self.loop.time() >= began + _LOADING_SECONDS:
                reason = "its process is loading the data, or an earlier one is still stopping"
            if reason and reason != reported:
                _log.warning("this process waits for the shared member in %s: %s", self._directory, reason)
                reported = reason
            await asyncio.sleep(QUIET_SECONDS)

    async def _talk(self, connection: socket.socket) -> bool:
        with suppress(OSError):  # The member has exited already.
            self._path = socket_path(self._directory)
        channel = Channel(self._greeting, self._on_notice, decode_response)
        try:
            await self.loop.create_unix_connection(lambda: channel, sock=connection)
            await asyncio.wait([channel.closed])
        except asyncio.CancelledError:
            is_connected = self._accepted is channel and not channel.is_closed
            if is_connected and not is_worker_recycled():
                await self._wait_for_release(channel, connection)
            raise
        finally:
            self._disconnected(channel)
        if isinstance(error := channel.closed.result(), OarlockError):
            raise error
        return self._accepted is channel

    async def _close(self) -> None:
        if self.was_connected and not is_worker_recycled():
            # The member may be restarting, and only a connected worker learns when it has stopped.
            with suppress(OarlockError):
                await self.connected(STOP_SECONDS)
        await super()._close()

    async def _wait_for_release(self, channel: Channel, connection: socket.socket) -> None:
        """Close this side of the connection, and wait until the member has closed the other.

        A container ends with its workers, so the member holds the last one back until it has stopped.
        """
        with suppress(OSError), connection.dup() as copy:
            keep_from_children(copy)
            self._disconnected(channel)
            self._reject(Stopped(CLOSED))
            copy.shutdown(socket.SHUT_WR)
            _log.info(_WAITS_FOR_STOP, self._directory)
            notice = self.loop.call_later(_NOTICE_SECONDS, _log.warning, _WAITS_FOR_STOP, self._directory)
            try:
                async with asyncio.timeout(_RELEASE_SECONDS):
                    while await self.loop.sock_recv(copy, 1 << 16):
                        pass
            except TimeoutError:
                _log.warning(
                    "the shared member has not stopped within %g s: keep its host running until it has",
                    _RELEASE_SECONDS,
                )
            finally:
                notice.cancel()

    def _on_notice(self, channel: Channel, notice: object) -> None:
        if isinstance(notice, Failure):
            channel.abort(notice.exception())
        elif isinstance(notice, Starting):
            self._reason = notice.reason
        elif isinstance(notice, StatusUpdate) and notice.level < OLDEST_PEER_LEVEL:
            channel.abort(
                UsageError("the shared member's release of Oarlock is too old: stop all its workers first")
            )
        elif isinstance(notice, StatusUpdate):
            if self._accepted is not channel:
                self._updates = [notice]
            _keep_latest(self._updates, notice)
            self.updated_at = self.loop.time()
            if notice.epoch is not None and self.seen.enter(notice.epoch):
                self._after_restore()
            for loop, future in self._removals.copy().items() if notice.removed else ():
                with suppress(RuntimeError):  # the loop is closed
                    loop.call_soon_threadsafe(_resolve, future, notice.removed)
            if self._accepted is not channel:
                self._accepted = channel
                self._accept(channel)

    def _disconnected(self, channel: Channel) -> None:
        super()._disconnected(channel)
        if self._loop_channel is not None:
            self._loop_channel.discard()

    # ---- The connections of other threads

    def _allows_optional(self, update: StatusUpdate | None) -> bool:
        """Whether a member can get further connections. Only the link follows it into another epoch."""
        return update is not None and update.epoch is not None and update.epoch == self.seen.epoch

    def open_lane(self, model: Channel) -> tuple[Stream, Conversation]:
        if not self._allows_optional(self.update):
            raise Broken("the member takes no further connections")
        stream = Stream(socket.AF_UNIX, self._path, None, "")
        stream.write(self._optional_greeting)
        return stream, Conversation(monotonic(), decode_response)

    def approves(self, model: Channel, notice: object) -> bool:
        updates = self._updates  # It is read first, because the link replaces it after `model` has ended.
        if model.is_closed or not isinstance(notice, StatusUpdate):
            return False
        _keep_latest(updates, notice)
        return self._allows_optional(notice)

    def own_channel(self) -> LoopChannel | None:
        """Return the running loop's connection, if a call can use it."""
        loop, channel = asyncio.get_running_loop(), self._loop_channel
        if channel is None or channel.loop is not loop or not channel.is_ready:
            self._note_relayed_call(loop)
            return None
        is_same_class = channel.conversation.schema_checksum == self.seen.guard.checksum
        return channel if is_same_class and self.seen.view.rollback is None else None

    async def read_directly(self, request: Request, deadline: float) -> bytes | None:
        """Try a request without effect on the running loop. Return None if the link has to make it."""
        if (channel := self.own_channel()) is None:
            return None
        view, limit = self.seen.view, channel.loop.time() + request.timeout + GRACE_SECONDS
        try:
            response = await channel.exchange(request, Deadlines(limit, limit, limit), LARGE_BYTES)
        except UsageError:  # The request would fill the socket.
            return None
        if isinstance(response, Result):
            view.note(response.index)
            return response.value
        if response is not None or monotonic() >= deadline:  # The application may control its loop's clock.
            self._on_mishap(channel, request, response, view, request.timeout, repeat=True)
        return None

    def _note_relayed_call(self, loop: asyncio.AbstractEventLoop) -> None:
        """Give the process's one `LoopChannel` to a loop that keeps calling, unless another has it."""
        self._relayed_calls = self._relayed_calls + 1 if loop is self._reader else 1
        self._reader, former, model = loop, self._loop_channel, self.channel
        if (
            self._relayed_calls % READS_PER_CONNECTION
            or model is None
            or not self._allows_optional(self.update)
        ):
            return
        if former is not None:
            if former.loop.is_running() and not former.is_closed:
                return
            former.discard()
        with suppress(OSError):
            self._loop_channel = LoopChannel(
                self._path, self._optional_greeting, partial(self.approves, model)
            )

    # ---- Listeners

    async def listen(self) -> int:
        """Have the member record its commands, and return the index of the latest one."""
        while True:
            with suppress(RequestTimeout):
                return int.from_bytes(await self.ask(Listen, POLL_SECONDS, repeat=True))

    async def next_commands(self, after: int) -> CommandBatch:
        """Wait for commands. The request outlives a cancelled call, so that short polls get an answer too."""
        request = self._batches.get(after)
        if request is None:
            self._batches = {index: each for index, each in self._batches.items() if not each.done()}
            self._batches[after] = request = self.loop.create_task(self._request_commands(after))
            request.add_done_callback(lambda done: done.cancelled() or done.exception())  # perhaps unwanted
        try:
            return await shielded(request)
        finally:
            if request.done() and self._batches.get(after) is request:
                del self._batches[after]

    async def _request_commands(self, after: int) -> CommandBatch:
        request = partial(NextCommands, after, self.seen.guard.checksum)
        try:
            batch = decode_batch(await self.ask(request, POLL_SECONDS, repeat=True))
        except RequestTimeout:
            return CommandBatch()
        if batch.schema is None:
            return batch
        schema = self.seen.guard.shared(batch.schema)
        return CommandBatch([self._translated(record, schema) for record in batch.records])

    def _translated(self, record: CommandRecord, schema: ClassSchema) -> CommandRecord:
        """Return a command of a member with another class, as this process has to decode it."""
        try:
            return replace(
                record, result=self.seen.guard.translate_result(record.call, record.result, schema)
            )
        except UsageError:
            return replace(record, result=b"")


class SharedAccess(LinkAccess[SharedLink], MemberAccess):
    """Access to the member that the worker processes of one host share (``shared=True``).

    The member shuts down when no process uses it, and the last one waits for that in `close`.

    Raises:
        UsageError: There is no data directory, or the member's process could not build the state machine.
    """

    def __init__(self, machine: MachineAdapter, assembly: Assembly) -> None:
        if assembly.data_dir is None:
            raise UsageError("a shared Replica needs a data_dir, in which the processes find its member")
        self.name, self._directory = assembly.origin.name, assembly.data_dir
        greeting = Hello.of(
            TypeReference.of(machine.backend.machine), assembly, code_of(source_files(machine))
        )
        self._start = Start(
            os.fsencode(self._directory), greeting, Program.current(), assembly.secrets, assembly.backups
        )
        self._removals: Removals = {}
        self._orders: WeakKeyDictionary[asyncio.AbstractEventLoop, CommandOrder] = WeakKeyDictionary()
        self._find_class = with_lazy_imports(any_imported, [machine.backend.machine, *machine.parts])
        self._listener_check = ListenerCheck(
            greeting.settings.build, greeting.code, type(machine.backend.machine)
        )
        allow_at_exit(STOP_SECONDS + _RELEASE_SECONDS)
        super().__init__(Interface(machine.backend.machine), assembly.limits.request_timeout)

    def _new_link(self) -> SharedLink:
        if type_reference.in_member:
            raise UsageError(
                "this program uses its shared Replica while it is imported, but the member imports the "
                "program before it starts: move such calls into functions, or below `if __name__ == "
                '"__main__":`'
            )
        return SharedLink(self._directory, self._start, self._find_class, self._seen, self._removals)

    async def start(self) -> None:
        """Wait until the member has started. Do nothing when called inside the member's own process."""
        if not type_reference.in_member:
            await self._connect(None)
            _started.add(self)

    async def close(self) -> None:
        _started.discard(self)
        await super().close()

    async def submit(self, command: bytes, decode: Decode, timeout: float) -> Any:
        if self._listener_check.is_needed and runs_application(decode_call(command).name):
            if (link := self._link) is None or link.update is None:
                link = await self._connected_link(timeout)
            self._listener_check.check(None if link.update is None else link.update.listeners)
        return await super().submit(command, decode, timeout)

    def _submit_on_link(self, command: bytes, timeout: float, left: float) -> Awaitable[bytes]:
        if is_inline() or (loop := running_loop()) is self.loop():
            return super()._submit_on_link(command, timeout, left)
        order = self._orders.get(loop) or self._orders.setdefault(loop, CommandOrder())
        return self._submit_in_order(order, command, timeout, monotonic() + left)

    async def _submit_in_order(
        self, order: CommandOrder, command: bytes, timeout: float, deadline: float
    ) -> bytes:
        submit = super()._submit_on_link

        def on_link() -> Awaitable[bytes]:
            return order.on_link(lambda: submit(command, timeout, deadline - monotonic()))

        if order.makes_wait:
            if is_renewal(self.commands.find(decode_call(command).name).method):
                return await on_link()
            await order.wait_for_turn(timeout, deadline - monotonic())
        if (link := self.link) is not None and link.pool.abandoned:
            return await order.exclusively(on_link)  # Commands that wait for such a session lose their order.
        is_usual = len(command) <= COMMAND_BYTES_MAX and claiming.get() is None and not self._ahead
        if order.is_quiet and is_usual and (link := self._usable_link()) and (channel := link.own_channel()):
            direct = DirectCommand(link, channel, command, timeout, deadline)
            with suppress(Detour):
                return await order.exclusively(partial(link.pool.submit_with, direct.run, deadline))
        return await on_link()

    @property
    def failed(self) -> asyncio.Future[BaseException]:
        """A future that never resolves, because a failed member is restarted."""
        return asyncio.get_running_loop().create_future()

    @property
    def removed(self) -> asyncio.Future[str]:
        self.check()
        loop, link = asyncio.get_running_loop(), self.link
        for each in self._removals.copy():
            if each.is_closed():
                self._removals.pop(each, None)
        if loop not in self._removals or self._removals[loop].cancelled():  # by `wait_for`
            self._removals[loop] = loop.create_future()
        if link is not None and link.update is not None and link.update.removed:
            _resolve(self._removals[loop], link.update.removed)
        return self._removals[loop]

    def applied_index(self) -> int:
        self.check()
        return _latest(self.link).status.applied_index

    async def configuration(self) -> Configuration:
        await self._on_link(lambda link: link.connected(self._timeout))
        return _latest(self.link).view.configuration

    def view(self) -> ClusterView | None:
        link = self.link
        if link is None or link.update is None:
            return None
        view = link.update.view
        return view.without_leader() if self._closed else view

    async def present_view(self) -> ClusterView:
        self.check()
        link = self.link
        if link is None or link.update is None:  # A forked worker connects on first use.
            await self._connect(None)
        link = cast(SharedLink, self.link)
        update = _latest(link)
        if update.removed:
            raise Stopped("this member was removed from the cluster")
        return update.view if link.is_connected and not link.is_silent else update.view.without_leader()

    def status(self, timeout: float) -> Status:
        """Return the status that the member last reported, usually at most a second ago."""
        link = self.link
        status = _latest(link).status
        if self._closed:
            return ended(status, "it was closed")
        if link is not None and link.is_silent:
            return ended(status, "its process does not answer")
        return status

    async def _read_on_loop(self, request: Callable[[float], Request], timeout: float) -> bytes:
        link, deadline = self._usable_link(), monotonic() + timeout
        if link is not None and link.loop is not running_loop():
            result = await link.read_directly(request(timeout), deadline)
            if result is not None:
                return result
        return await self._on_link(lambda link: link.ask(request, timeout, repeat=True, deadline=deadline))

    def listen(self) -> Future[int]:
        self.check()
        # The request is on its way before any later command of this process, which the listener has to get.
        listening = asyncio.run_coroutine_threadsafe(self._use_link(SharedLink.listen), self.loop())
        self._ahead.add(listening)
        listening.add_done_callback(self._ahead.discard)
        return listening

    async def next_commands(self, after: int) -> CommandBatch:
        return await self._on_link(lambda link: link.next_commands(after))

    def running(self) -> NoReturn:
        raise UsageError(
            "a shared Replica cannot do this, because its member runs in another process: to run a job in "
            "one process of the cluster, use replica.lock(name).run(job)"
        )


def _keep_latest(updates: list[StatusUpdate], update: StatusUpdate) -> None:
    """Reduce a list to the latest report, in any thread and without a lock: see `View.note`."""
    insort(updates, update, key=attrgetter("number"))
    del updates[:-1]


def _latest(link: SharedLink | None) -> StatusUpdate:
    if link is None or link.update is None:
        raise Stopped(NOT_STARTED)
    return link.update


def _resolve(future: asyncio.Future[str], reason: str) -> None:
    if not future.done():
        future.set_result(reason)
