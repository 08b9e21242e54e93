"""`NamedJob`: the `Job` of a named queue, which has an ID, reports its errors, and joins transactions."""

from __future__ import annotations

import enum
import math
from collections.abc import Callable, Coroutine
from typing import Any, NamedTuple, TypeVar, cast

import msgspec

from oarlock.batteries.queue import Queue, Task
from oarlock.errors import LockLost, UsageError
from oarlock.library.named.failures import error_text, this_worker
from oarlock.library.named.handles import Named
from oarlock.library.named.job_level import has_jobs
from oarlock.library.named.job_messages import Report
from oarlock.library.named.structures import Structures
from oarlock.library.recipes.job import Job
from oarlock.library.recipes.lease import Handle
from oarlock.library.recipes.watch import Watch
from oarlock.library.requests import Requests
from oarlock.machine.values.results import UnreadableResult

V = TypeVar("V")


class AsBattery:
    """Lets a `Job` call a named queue with the methods of `Queue`."""

    machine: Any = Queue[Any]()

    def __init__(self, queue: Named, decode: Callable[[bytes], Any]) -> None:
        self.queue, self._decode = queue, decode
        self._access = queue._requests._access
        self.timeout = queue._requests.timeout

    @property
    def epoch(self) -> int:
        return self.queue._requests.epoch

    def within(self, seconds: float) -> AsBattery:
        return AsBattery(self.queue.within(seconds), self._decode)

    async def submit(self, command: Any, /, *args: Any) -> Any:
        if command is not Queue.get:
            return await self.queue._submit(command.__name__, *args)
        if await has_jobs(self.queue._requests):
            task = await self.queue._submit("take", *args, this_worker(self._access))
        else:  # compat: 0.3
            task = await self.queue._submit("get", *args)
        if task is None:
            return None
        try:
            return msgspec.structs.replace(task, item=self._decode(task.item))
        except UsageError as error:
            raise UnreadableResult(str(error), msgspec.msgpack.encode(task)) from None

    async def query(self, query: Any, /, *args: Any) -> Any:
        return await self.queue._query(query.__name__, *args)

    def watch(self, query: Any, /, *args: Any) -> Watch[Any]:
        return self.queue._watch(query.__name__, *args)


class _Acknowledgement(enum.Enum):
    """How far a transaction has got with acknowledging a job."""

    NONE = enum.auto()
    SENT = enum.auto()
    UNKNOWN = enum.auto()
    APPLIED = enum.auto()


class NamedJob(Job[V]):
    """A job of a named queue."""

    _acknowledgement = _Acknowledgement.NONE
    _may_end_late = True
    _was_gone = False
    """Whether a renewal has not found the job, which a transaction may have ended."""

    def _note_taken(self, task: Task[V]) -> None:
        self.id = getattr(task, "job", 0)

    def check(self) -> None:
        try:
            super().check()
        except LockLost:
            self._may_end_late = False  # A block that knows of the loss may return early.
            raise

    async def _cancel_block_when_lost(self) -> None:
        await super()._cancel_block_when_lost()
        self._may_end_late = False

    async def _done(self, handle: Handle) -> bool:
        if not (self.id and self._may_end_late):
            return await super()._done(handle)
        return bool(await cast("AsBattery", handle).queue._submit("finish", self.token, self.id))

    async def _report(
        self, token: int, delay: float | None, error: BaseException | str, handle: Handle
    ) -> bool:
        queue = cast("AsBattery", handle).queue
        if not await has_jobs(queue._requests):  # compat: 0.3
            return await super()._report(token, delay, error, handle)
        report = Report(queue.name, token, "bury" if delay is None else "retry", 0, delay, error_text(error))
        return await queue._requests.submit(Structures.job_report, report)

    # ---- After a transaction has acknowledged the job, its block goes on without a lease

    async def _renew(self, handle: Handle) -> bool:
        if not await super()._renew(handle):
            self._was_gone = True
            return self._acknowledgement is not _Acknowledgement.NONE
        return True

    def _until_renewal(self) -> float:
        return math.inf if self._acknowledgement is _Acknowledgement.APPLIED else super()._until_renewal()

    def _why_lost(self) -> str:
        if self._acknowledgement is _Acknowledgement.APPLIED:
            return self._ended
        is_gone = self._was_gone and self._acknowledgement is not _Acknowledgement.SENT
        return super()._why_lost() or ("it has expired or was revoked" if is_gone else "")

    def _release(self, error: BaseException | None) -> Coroutine[Any, Any, None]:
        return _nothing() if self._acknowledgement is _Acknowledgement.APPLIED else super()._release(error)

    async def _release_lost(self, completed: bool) -> bool:
        if self._acknowledgement is _Acknowledgement.APPLIED:
            return completed
        return await super()._release_lost(completed)

    async def _acknowledge(self, *, maybe_applied: bool = False) -> None:
        await super()._acknowledge(maybe_applied=self._acknowledgement is _Acknowledgement.UNKNOWN)

    def _in_transaction(self) -> _InTransaction:
        if not self.token:
            raise UsageError("this job is not held yet: use it in a transaction inside its block")
        self._may_end_late = False  # That would end a job whose effects a failed transaction has not had.
        return _InTransaction(self, cast("AsBattery", self._handle).queue)


class _InTransaction(NamedTuple):
    """The `HeldJob` of a job."""

    job: NamedJob[Any]
    queue: Named

    @property
    def requests(self) -> Requests[Any]:
        return self.queue._requests

    def held(self) -> tuple[Any, ...]:
        return Structures.queue_holds, self.queue.name, self.job.token

    def done(self) -> tuple[Any, ...]:
        return Structures.queue_done, self.queue.name, self.job.token

    def acknowledging(self) -> None:
        if self.job._acknowledgement is _Acknowledgement.NONE:
            self.job._acknowledgement = _Acknowledgement.SENT

    def acknowledged(self, applied: bool | None) -> None:
        if applied:
            self.job._acknowledgement = _Acknowledgement.APPLIED
        elif self.job._acknowledgement is _Acknowledgement.SENT:
            self.job._acknowledgement = _Acknowledgement.UNKNOWN if applied is None else _Acknowledgement.NONE

    def found_lost(self) -> None:
        """Do nothing, because the next renewal or the end of the block finds that too."""


async def _nothing() -> None:
    pass
