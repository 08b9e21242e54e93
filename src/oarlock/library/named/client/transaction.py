"""`Transaction`: collects steps on named structures in a client, and sends them as one command.

::

    async with cluster.transaction() as tx:
        tx.acknowledge(job)
        tx.on(results).set(job.item.id, result)
        done = tx.on(totals).add("done")
    print(done.result)

`oarlock.library.named.state.steps` is the member's side.
"""

from collections.abc import Awaitable
from types import TracebackType
from typing import Any, Protocol, Self, overload

from oarlock.errors import ConditionFailed, RequestError, UsageError
from oarlock.library.durations import Duration
from oarlock.library.named.client.channel_handles import ChannelCalls
from oarlock.library.named.client.handles import CounterCalls, DictCalls, Named, SetCalls
from oarlock.library.named.client.queue_handles import QueueCalls
from oarlock.library.named.client.queue_steps import ChannelSteps, QueueSteps
from oarlock.library.named.client.step_handles import (
    CounterSteps,
    DictSteps,
    HeldJob,
    Plan,
    SetSteps,
    Step,
)
from oarlock.library.named.state.steps import LoggedStep, Outcome
from oarlock.library.named.state.structures import Structures
from oarlock.library.recipes.lock import ReplicaLock
from oarlock.library.requests import Requests

_STEPS: dict[Any, Any] = {
    DictCalls: DictSteps,
    CounterCalls: CounterSteps,
    SetCalls: SetSteps,
    QueueCalls: QueueSteps,
    ChannelCalls: ChannelSteps,
}


class Leased(Protocol):
    """A lock or a job, with or without asyncio."""

    @property
    def token(self) -> int: ...


class TransactionCalls:
    """The calls of a transaction, written once for clients with and without asyncio."""

    def __init__(self, requests: Requests[Any], timeout: Duration | None = None) -> None:
        """Called by `Cluster`."""
        self._requests = requests if timeout is None else requests.within(timeout)
        self._plan = Plan(requests.machine)
        self._jobs: dict[HeldJob, int] = {}
        """The position of the first step that acknowledges each job."""
        self._used = False

    @overload
    def on[V](self, structure: DictCalls[V]) -> DictSteps[V]: ...

    @overload
    def on[V](self, structure: QueueCalls[V]) -> QueueSteps[V]: ...

    @overload
    def on(self, structure: CounterCalls) -> CounterSteps: ...

    @overload
    def on(self, structure: SetCalls) -> SetSteps: ...

    @overload
    def on[V](self, structure: ChannelCalls[V]) -> ChannelSteps[V]: ...

    def on(self, structure: Named | ChannelCalls[Any]) -> Any:
        """Address a structure, to add steps to this transaction: ``tx.on(flags).set("checkout", True)``."""
        for kind, steps in _STEPS.items():
            if isinstance(structure, kind):
                self._check_client(structure._requests, repr(structure))
                return steps(self._plan, structure)
        raise UsageError(f"`on` takes a structure such as cluster.dict(name), not {structure!r:.50}")

    def require(self, held: Leased) -> Step[None]:
        """Require that a lock, a permit of a semaphore or a job is still held."""
        lock = getattr(held, "_lease", held)  # A blocking lock wraps one for asyncio.
        if not isinstance(lock, ReplicaLock):
            job = self._job(held)
            return self._plan.require(f"the job {held.token} is held", True, *job.held())
        self._check_client(lock._handle, lock._what)
        return self._plan.require(f"{lock._what} is held", True, Structures.lock_held, lock.name, lock.owner)

    def acknowledge(self, job: Leased) -> Step[None]:
        """Acknowledge a job in this transaction instead of at the end of its block. It must still be held."""
        found = self._job(job)
        step = self._plan.require(f"the job {job.token} is held", True, *found.done())
        self._jobs.setdefault(found, len(self._plan.steps) - 1)
        return step

    def _job(self, job: Any) -> HeldJob:
        if not hasattr(job, "_in_transaction"):
            raise UsageError(f"{job!r:.50} is not a job of a named queue")
        found: HeldJob = job._in_transaction()
        self._check_client(found.requests, "the job")
        return found

    def _check_client(self, requests: Any, what: str) -> None:
        # A name or a token means something else in another cluster.
        if requests._access is not self._requests._access:
            raise UsageError(f"{what} belongs to another client than this transaction: use one for both")

    def _begin(self) -> None:
        if self._used:
            raise UsageError("this transaction was used before: each block needs a new one")
        self._used = self._plan.is_open = True

    def _end(self, error: BaseException | None) -> bool:
        """Accept no more steps, and return whether there is anything to commit."""
        self._plan.is_open = False
        return error is None and bool(self._plan.steps)

    async def _commit(self) -> None:
        while True:
            for check in self._plan.checks:
                await check()
            outcome = await self._attempt()
            if not outcome.unmet:
                break
            for place, found in outcome.unmet:
                self._reconsider(place, found)
        for each, encoded in zip(self._plan.steps, outcome.results, strict=True):
            each.finish(encoded)

    async def _attempt(self) -> Outcome:
        """Send the steps, and tell the jobs among them what has become of their acknowledgements."""
        applied: bool | None = None
        try:
            for job in self._jobs:
                job.acknowledging()
            outcome = await self._send([each.logged for each in self._plan.steps])
            applied, unmet = not outcome.unmet, dict(outcome.unmet)
            for job, place in self._jobs.items():
                if place in unmet:
                    job.found_lost()
            return outcome
        except RequestError as error:
            applied = None if error.outcome_unknown else False
            raise
        except UsageError:
            applied = False
            raise
        finally:
            for job in self._jobs:
                job.acknowledged(applied)

    def _send(self, steps: list[LoggedStep]) -> Awaitable[Outcome]:
        if self._plan.writes:
            return self._requests.submit(Structures.transaction, steps)
        return self._requests.query(Structures.read_transaction, steps)

    def _reconsider(self, place: int, found: bytes) -> None:
        """Raise `ConditionFailed`, unless the member has found an equal value with other bytes."""
        each = self._plan.steps[place]
        if each.accepts is None or not each.accepts(each.spec.results.decode(found)):
            raise ConditionFailed(
                f"nothing was done, because it is not true that {each.step._text}", each.step
            )
        each.logged = LoggedStep(each.logged.call, found)


class Transaction(TransactionCalls):
    """Steps that are applied together at the end of an `async with` block. See `Cluster.transaction`."""

    async def __aenter__(self) -> Self:
        self._begin()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Apply all steps or none. If the block has raised, nothing is sent."""
        if self._end(error):
            await self._commit()
