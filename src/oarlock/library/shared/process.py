"""The process that runs a member with ``shared=True``, and serves the worker processes of its host."""

import asyncio
import gc
import io
import logging
import os
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, cast

import msgspec

from oarlock.errors import OarlockError, StorageError, UsageError
from oarlock.host.concurrency.runner import fastest_runner
from oarlock.host.contention import SHORT_SWITCH_INTERVAL, has_default_switch_interval
from oarlock.host.forked_work import can_fork
from oarlock.host.forks import keep_from_children
from oarlock.host.standard_streams import fill_standard_streams
from oarlock.library import type_reference
from oarlock.library.member.local import LocalAccess
from oarlock.library.member.tie_breaker import pass_leadership_on
from oarlock.library.remote.failures import Failure
from oarlock.library.remote.messages import frame
from oarlock.library.shared.messages import Start, decode_start
from oarlock.library.shared.rendezvous import remove_socket
from oarlock.library.shared.service import SharedService
from oarlock.library.shared.waiting_room import WaitingRoom
from oarlock.library.source_code import imported_files
from oarlock.machine.adapter import MachineAdapter
from oarlock.wire.framing import FrameReader

if TYPE_CHECKING:
    from oarlock.library.shared.readers.pool import ReaderPool

_log = logging.getLogger("oarlock.library")

_REFUSAL_SECONDS = 1.0
"""How long the process stays alive to report a startup failure to workers."""
_YOUNG_OBJECTS = 20_000
"""How many new objects start a garbage collection. With Python's default of 2,000, the objects of concurrent
calls survive into the oldest generation, whose collections visit the whole state."""


def main() -> None:
    """Run the member until no worker needs it.

    The process inherits two file descriptors: the lock file SHARED, which stays open until exit, and the
    listening socket. The descriptor numbers are passed as command-line arguments.
    """
    lock, listener = map(int, sys.argv[2:4])
    fill_standard_streams()
    os.dup2(2, 1)  # a worker's output may be read by another program, which must not wait for this process
    sys.stdout = sys.stderr = io.TextIOWrapper(
        cast(BinaryIO, _Output(2, "w", closefd=False)), errors="backslashreplace", write_through=True
    )
    for descriptor in (lock, listener):
        os.set_inheritable(descriptor, False)
        keep_from_children(descriptor)
    if not (encoded := sys.stdin.buffer.read()):
        return  # the worker has exited meanwhile, and the next one starts another process
    start = decode_start(encoded)
    directory = Path(os.fsdecode(start.data_dir))
    if has_default_switch_interval():  # The program is imported later, so its own choice wins, too.
        sys.setswitchinterval(SHORT_SWITCH_INTERVAL)
    gc.set_threshold(_YOUNG_OBJECTS)  # The program can change this too.
    readers, readers_max = None, start.greeting.settings.limits.readers_max
    try:
        machine: MachineAdapter | UsageError
        machine = _build(start)
        logging.basicConfig()  # no effect if the program has configured logging
        if readers_max and machine.backend.has_transactions and can_fork():
            from oarlock.library.shared.readers.pool import ReaderPool  # A Python may lack `sqlite3`.

            readers = ReaderPool(machine, readers_max, {0, 1, 2, lock, listener})
    except UsageError as error:
        machine = error
    with socket.socket(fileno=listener) as listening:
        try:
            with fastest_runner() as runner:
                # `has_application_threads` knows Oarlock's threads by their names, and uvloop gives none.
                runner.get_loop().set_default_executor(ThreadPoolExecutor(thread_name_prefix="oarlock"))
                runner.run(_run(machine, start, directory, listening, readers))
        finally:
            if readers is not None:
                readers.close()
            remove_socket(directory)


class _Output(io.FileIO):
    """An output stream that ignores write errors, which occur once the reader of the stream has exited.

    Without this wrapper, a command that prints something would fail in this member, but not in the others.
    """

    def write(self, data: Any, /) -> int:
        with suppress(OSError):
            super().write(data)
        return len(data)


def _build(start: Start) -> MachineAdapter:
    """Import the class of the state machine, and instantiate it. Raises `UsageError`."""
    type_reference.in_member = True
    sys.argv[:] = start.program.arguments
    kind = start.greeting.machine
    try:
        if kind.needs_main:
            start.program.import_main()
        return MachineAdapter(kind.find()())
    except (Exception, SystemExit) as error:
        _log.warning("cannot build the state machine %s", kind, exc_info=error)
        raise UsageError(
            f"the process of the shared member cannot build the state machine {kind}: "
            f"{type(error).__name__}: {error}"
        ) from None


async def _run(
    machine: MachineAdapter | UsageError,
    start: Start,
    directory: Path,
    listener: socket.socket,
    readers: ReaderPool | None,
) -> None:
    room = WaitingRoom(start, listener)
    try:
        if isinstance(machine, UsageError):
            raise machine
        settings = msgspec.structs.replace(
            start.greeting.settings, data_dir=directory, secrets=start.secrets, backups=start.backups
        )
        files = imported_files() if settings.has_named_build else {}
        access = LocalAccess(machine, settings)
        access.has_worker = False
        starting = asyncio.create_task(access.start())
        await room.wait_for(starting)
        if not starting.done():
            _log.warning("the shared member gives up its start, because its workers have left")
            starting.cancel()
            await asyncio.wait([starting])
            await _close(access)
            return
        starting.result()
    except OarlockError as error:
        await _refuse(error, listener, room)
        return
    # A worker that is waiting gets accepted before this task runs.
    runtime = access.started()
    if readers is not None:
        readers.attach(access.frontend.reads)
        access.frontend.waits.queries.readers = readers
        runtime.spawn(readers.run())
    runtime.spawn(pass_leadership_on(runtime, "this member without a worker", lambda: access.has_worker))
    if not await room.wait_for_retry():
        await _close(access)
        return
    service = SharedService(access, start.greeting, files)
    try:
        room.hand_over(service.protocol)
        await service.serve(listener)
    finally:
        access.refuse()
        await _close(access)
        remove_socket(directory)  # The worker may go on to copy or delete the directory.
        service.release_worker()


async def _close(access: LocalAccess) -> None:
    """Stop the member. This process has no caller that could handle a full or failed disk."""
    try:
        await access.close()
    except StorageError as error:
        _log.error("the shared member has not stopped cleanly, and starts as after a crash: %s", error)


async def _refuse(error: OarlockError, listener: socket.socket, room: WaitingRoom) -> None:
    """Report the startup failure to the workers."""
    refusal = partial(_Refusal, frame(0, Failure.of(error)))
    room.hand_over(refusal)
    server = await asyncio.get_running_loop().create_unix_server(refusal, sock=listener)
    await asyncio.sleep(_REFUSAL_SECONDS)
    server.close()


class _Refusal(asyncio.Protocol):
    def __init__(self, failure: bytes) -> None:
        self._failure = failure
        self._frames = FrameReader()
        self._transport: asyncio.Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        if self._frames.feed(data):  # the greeting: closing before it is read would reset the connection
            self._transport.write(self._failure)
            self._transport.close()
