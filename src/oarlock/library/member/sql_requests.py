"""`SqlRequests`: the member's side of `oarlock replica sql`. Only the data directory leads here."""

import asyncio
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO, cast

import msgspec

from oarlock.errors import Busy, CommandFailed, OarlockError, RequestError, Stopped, UsageError, WrongVersion
from oarlock.host.files import open_binary, remove, try_lock
from oarlock.library.in_thread import in_thread
from oarlock.library.member.sql_file import (
    GRACE_SECONDS,
    MAY_HAVE_WRITTEN,
    SCRIPT_BYTES_MAX,
    ResultWriter,
    SqlRequest,
    SqlResponse,
    not_utf8,
    path_of,
)
from oarlock.library.serving.frontend import Frontend
from oarlock.machine.built_in.tenure import stamped
from oarlock.machine.execution.on_leader.operator_sql import DRY_RUN, OPERATOR_SQL, sql_call

if TYPE_CHECKING:
    from oarlock.sqlite.backend import SqliteBackend
    from oarlock.sqlite.connection import Connection


_READS_MAX = 2
"""Further reads wait, so that the application's slow queries keep some threads."""
_DISK_SHARE = 4
"""A result may take one part in so many of the free space. A member whose disk fills up would stop."""
_LEADER_SECONDS = 10.0
"""How long a request waits for a leader, before its own timeout begins."""
_POLL_SECONDS = 0.1


class SqlRequests:
    """Runs an operator's statements on one member.

    Args:
        frontend: Returns that of the member. Raises `Stopped` unless it is running.
    """

    def __init__(self, frontend: Callable[[], Frontend]) -> None:
        self._frontend = frontend
        self._reads = asyncio.Semaphore(_READS_MAX)

    async def serve(self, data_dir: Path, key: str) -> str:
        """Execute the request in a file, and return the response. Raises `OarlockError`."""
        try:
            file = await in_thread(_take, path_of(data_dir, key))
            try:
                return msgspec.json.encode(await self._while_wanted(file)).decode()
            finally:
                with suppress(OSError):
                    await in_thread(file.close)  # Freeing a large file takes long.
        except OarlockError:
            raise
        except Exception as error:  # A full disk, or a lack of memory, only fails this request.
            raise OarlockError(f"the member cannot answer: {type(error).__name__}: {error}") from None

    async def _while_wanted(self, file: BinaryIO) -> SqlResponse:
        work = None
        try:
            while not try_lock(file.fileno()):
                work = work or asyncio.create_task(self._execute(file))
                await asyncio.wait([work], timeout=_POLL_SECONDS)
                if work.done():
                    return work.result()
            raise Stopped("the command that has sent this request has ended")
        finally:
            if work is not None and work.cancel():
                await asyncio.gather(work, return_exceptions=True)

    async def _execute(self, file: BinaryIO) -> SqlResponse:
        request = msgspec.msgpack.decode(await in_thread(file.read, 2 * SCRIPT_BYTES_MAX), type=SqlRequest)
        frontend = self._frontend()
        if frontend.machine.executor is None:
            raise UsageError(
                f"{frontend.machine.commands.label} is no SqliteMachine, so it has no tables: use `oarlock "
                "replica call`, or `oarlock inspect --state`"
            )
        await frontend.wait_for_leader(_LEADER_SECONDS)
        if (router := frontend.reads.router) is not None and not router.is_in_force:
            raise Busy(
                "this member stands by, because another build is in force: use a member with that build, or "
                "complete the deployment"
            )
        await frontend.reads.barrier(_LEADER_SECONDS)
        if request.writes:
            return SqlResponse(await _write(frontend, request))
        try:
            async with asyncio.timeout(request.timeout), self._reads:
                await self._read(frontend, request, file)
        except TimeoutError:
            raise Busy(
                f"the read did not end within {request.timeout:g} s: select fewer rows, or raise --timeout"
            ) from None
        return SqlResponse()

    async def _read(self, frontend: Frontend, request: SqlRequest, file: BinaryIO) -> None:
        from oarlock.sqlite.operator_sql import read  # A Python may lack `sqlite3`.

        store = cast("SqliteBackend", frontend.machine.backend).store

        def query() -> None:  # It begins again if a snapshot replaces the database.
            results = ResultWriter(file, shutil.disk_usage(store.copy.directory).free // _DISK_SHARE)
            read(cast("Connection", store.pinned_here()), request.script, results.add, not_utf8)

        await frontend.reads.read_slowly(OPERATOR_SQL, query, request.timeout + GRACE_SECONDS)


def _take(path: Path) -> BinaryIO:
    file = open_binary(path, "r+b")
    with suppress(OSError):  # The command tries, too.
        remove(path)
    return file


async def _write(frontend: Frontend, request: SqlRequest) -> str:
    """Replicate the statements, past the admission, which refuses their call from everybody."""
    machine = frontend.machine
    if not machine.logs_statements:  # compat-data: 0.7
        raise WrongVersion("this cluster logs no statements yet: start all members with this release")
    if machine.extensions.tenure.is_paused:
        raise Busy("commands are paused for a deployment, and nothing was changed: retry later")
    call = sql_call(request.script, commits=request.commits, seconds=request.timeout)
    call, data = stamped(call, machine.extensions.tenure.stamp)
    try:
        result = await frontend.runtime.submit(data, call, request.timeout + GRACE_SECONDS)
    except CommandFailed as failure:
        kind, _, text = str(failure).partition(": ")
        if kind == DRY_RUN:
            return text
        raise UsageError(f"{text or kind}. Nothing was changed") from None
    except WrongVersion as refusal:
        if repr(OPERATOR_SQL) not in str(refusal):
            raise
        raise WrongVersion(  # compat-peer: 0.11
            "the leader's release of Oarlock has no `replica sql`, and nothing was changed: upgrade it"
        ) from None
    except RequestError as error:
        if error.outcome_unknown and request.commits:
            raise OarlockError(f"{error}; {MAY_HAVE_WRITTEN}") from None
        raise
    return msgspec.msgpack.decode(result, type=str)
