"""The `Job` of a named queue, which has an ID, reports its errors, and joins transactions, and its source."""

import enum
import math
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, cast

import msgspec

from oarlock.batteries.queue import Task
from oarlock.errors import LockLost, UsageError
from oarlock.library.named.client.failures import error_text, this_worker
from oarlock.library.named.state.job_messages import Report
from oarlock.library.named.state.structures import Structures
from oarlock.library.recipes.job import Job
from oarlock.library.recipes.job_source import JobSource
from oarlock.library.recipes.lease import Handle
from oarlock.library.recipes.verdicts import Verdict
from oarlock.library.requests import Requests
from oarlock.machine.values.results import UnreadableResult


def report_of(queue: str, token: int, job: int, verdict: Verdict) -> Report:
    """Return a verdict as the log stores it."""
    error = "" if verdict.outcome == "done" else error_text(verdict.error)
    return Report(queue, token, verdict.outcome, job if verdict.even_if_lost else 0, verdict.delay, error)


class NamedSource(JobSource[Requests[Structures]]):
    """A named queue, whose items a function decodes."""

    def __init__(self, requests: Requests[Structures], name: str, decode: Callable[[bytes], Any]) -> None:
        super().__init__(requests.watch(Structures.queue_waiting, name))
        self.name, self._decode = name, decode

    def count_available(self, handle: Requests[Structures]) -> Awaitable[int]:
        return handle.query(Structures.queue_waiting, self.name)

    async def take(self, handle: Requests[Structures], ttl: float, attempts: int | None) -> Task[Any] | None:
        worker = this_worker(handle._access)
        task: Any = await handle.submit(Structures.queue_take, self.name, ttl, attempts, worker)
        if task is None:
            return None
        try:
            return cast("Task[Any]", msgspec.structs.replace(task, item=self._decode(task.item)))
        except UsageError as error:
            raise UnreadableResult(str(error), msgspec.msgpack.encode(task)) from None

    def renew(self, handle: Requests[Structures], token: int, ttl: float) -> Awaitable[bool]:
        return handle.submit(Structures.queue_extend, self.name, token, ttl)

    def settle(self, handle: Requests[Structures], token: int, job: int, verdict: Verdict) -> Awaitable[bool]:
        match verdict.outcome:
            case "done" if job and verdict.even_if_lost:
                return handle.submit(Structures.queue_finish, self.name, token, job)
            case "done":
                return handle.submit(Structures.queue_done, self.name, token)
            case "refund":
                return handle.submit(Structures.queue_give_back, self.name, token, verdict.delay, True)
            case "retry" | "bury":
                return handle.submit(Structures.job_report, report_of(self.name, token, 0, verdict))


class _Acknowledgement(enum.Enum):
    """How far a transaction has got with acknowledging a job."""

    NONE = enum.auto()
    SENT = enum.auto()
    UNKNOWN = enum.auto()
    APPLIED = enum.auto()


class NamedJob[V](Job[V]):
    """A job of a named queue."""

    _source: NamedSource
    _acknowledgement = _Acknowledgement.NONE
    _was_gone = False
    """Whether a renewal has not found the job, which a transaction may have ended."""

    def _note_taken(self, task: Task[V]) -> None:
        self.id = getattr(task, "job", 0)

    def check(self) -> None:
        try:
            super().check()
        except LockLost:
            self._may_be_incomplete = True  # A block that knows of the loss may return early.
            raise

    async def _cancel_block_when_lost(self) -> None:
        await super()._cancel_block_when_lost()
        self._may_be_incomplete = True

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
        self._may_be_incomplete = True
        return _InTransaction(self, self._source.name)


class _InTransaction(msgspec.Struct, frozen=True):
    """The `HeldJob` of a job."""

    job: NamedJob[Any]
    queue: str

    @property
    def requests(self) -> Requests[Any]:
        return cast("Requests[Any]", self.job._handle)

    def held(self) -> tuple[Any, ...]:
        return Structures.queue_holds, self.queue, self.job.token

    def done(self) -> tuple[Any, ...]:
        return Structures.queue_done, self.queue, self.job.token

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
