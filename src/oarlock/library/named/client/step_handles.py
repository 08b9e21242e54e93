"""The calls that add steps to a transaction, for dictionaries, counters and sets."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from operator import eq
from typing import Any, Protocol

import msgspec

from oarlock.errors import UsageError
from oarlock.library.access import REQUEST_BYTES_MAX
from oarlock.library.durations import Duration, in_seconds
from oarlock.library.named.client.handles import (
    COMMON_METHODS,
    CounterCalls,
    DictCalls,
    KeyCalls,
    Named,
    SetCalls,
    as_list,
)
from oarlock.library.named.client.values import too_large
from oarlock.library.named.state.steps import LoggedStep, check_count
from oarlock.library.named.state.structures import Structures
from oarlock.library.requests import Requests
from oarlock.machine.declare import kind_of
from oarlock.machine.encoding.copying import deep_copy
from oarlock.machine.values.calls import MethodSignature, spec_of
from oarlock.machine.values.results import UnreadableResult


class Step[R]:
    """One step or condition of a transaction."""

    def __init__(self, text: str) -> None:
        """Called by `Transaction`."""
        self._text = text
        self._read: Callable[[], R] | None = None

    def __repr__(self) -> str:
        return f"<step: {self._text}>"

    @property
    def result(self) -> R:
        """The step's result, as the same call would return it outside a transaction.

        Raises `UsageError` unless the step was applied.
        """
        if self._read is None:
            raise UsageError(f"{self!r} has no result until its transaction's block has ended without error")
        return self._read()


class HeldJob(Protocol):
    """A job, as a transaction sees it. Any thread may call the methods. Two of one job are equal."""

    @property
    def requests(self) -> Requests[Any]:
        """The client that has taken the job."""

    def held(self) -> tuple[Any, ...]:
        """Return the method of `Structures`, with its arguments, that tells whether the job is held."""

    def done(self) -> tuple[Any, ...]:
        """Like `held`, for the method that also acknowledges the job."""

    def acknowledging(self) -> None:
        """Note that an acknowledgement is about to be sent, after which a renewal may fail."""

    def acknowledged(self, applied: bool | None) -> None:
        """Note whether that acknowledgement was applied. None means that the outcome is unknown."""

    def found_lost(self) -> None:
        """Note that the acknowledgement has failed because the job is no longer held."""


class Pending(msgspec.Struct):
    """A step that has not been sent yet."""

    step: Step[Any]
    spec: MethodSignature
    logged: LoggedStep
    convert: Callable[[Any], Any] | None
    accepts: Callable[[Any], bool] | None = None
    """For a condition: tells whether a result with other bytes than the expected ones is as good."""

    def finish(self, encoded: bytes) -> None:
        self.step._read = partial(self._decode, encoded)

    def _decode(self, encoded: bytes) -> Any:
        if self.logged.expected is not None:
            return None
        result = self.spec.results.decode(encoded)
        try:
            return result if self.convert is None else self.convert(result)
        except UsageError as error:
            raise UnreadableResult(f"the transaction was applied, but {error}", encoded) from None


class Plan(msgspec.Struct):
    """The steps that a transaction has collected.

    Attributes:
        checks: Raise `WrongVersion` if a step would erase unknown fields. They run before each attempt.
        size: The bytes of all steps. A member decides about any size that fits into a request.
    """

    machine: Structures
    is_open: bool = False
    writes: bool = False
    steps: list[Pending] = []
    checks: list[Callable[[], Awaitable[None]]] = []
    size: int = 0

    def add(
        self, text: str, method: Any, *args: Any, convert: Callable[[Any], Any] | None = None
    ) -> Step[Any]:
        """Add a call of a method of `Structures`. `convert` turns its result into that of the step."""
        if not self.is_open:
            raise UsageError("steps can only be added inside the block of their transaction")
        check_count(len(self.steps) + 1)
        spec = spec_of(method, self.machine)
        call = spec.encode("", args, {}, REQUEST_BYTES_MAX)
        self._count(call)
        self.steps.append(Pending(Step(text), spec, LoggedStep(call), convert))
        self.writes |= kind_of(method) == "command"
        return self.steps[-1].step

    def require(
        self, text: str, expected: Any, method: Any, *args: Any, accepts: Callable[[Any], bool] | None = None
    ) -> Step[None]:
        """Add a call that must have an expected result."""
        encoded = spec_of(method, self.machine).results.encode(expected)
        self._count(encoded)
        step = self.add(text, method, *args)
        pending = self.steps[-1]
        pending.logged, pending.accepts = LoggedStep(pending.logged.call, encoded), accepts
        return step

    def _count(self, encoded: bytes) -> None:
        if self.size + len(encoded) > REQUEST_BYTES_MAX:
            raise too_large("this transaction")
        self.size += len(encoded)


class Steps[H: Named]:
    """Adds steps on one structure to a transaction. The calls mean what they do on the structure's handle."""

    def __init__(self, plan: Plan, handle: H) -> None:
        """Called by `Transaction`."""
        self._plan, self._handle = plan, handle

    def size(self) -> Step[int]:
        return self._add(COMMON_METHODS[self._handle._kind].size)

    def _add[*Arguments, R](
        self,
        method: Callable[[Structures, str, *Arguments], R],
        *args: *Arguments,
        convert: Callable[[R], Any] | None = None,
    ) -> Step[Any]:
        """Add a call on this structure. `convert` turns its result into that of the step."""
        name, call = self._handle.name, method.__name__.removeprefix(f"{self._handle._kind}_")
        return self._plan.add(f"{call} on {name!r}", method, name, *args, convert=convert)

    def _require[R, *Arguments](
        self,
        claim: str,
        expected: R,
        query: Callable[[Structures, str, str, *Arguments], R],
        key: str,
        *args: *Arguments,
        accepts: Callable[[R], bool] | None = None,
    ) -> Step[None]:
        """Add a condition on a key."""
        name = self._handle.name
        text = f"{key!r:.100} in {name!r} {claim}"
        return self._plan.require(text, expected, query, name, key, *args, accepts=accepts)


class KeySteps[K: KeyCalls](Steps[K]):
    """The steps that dictionaries and counters have in common."""

    def ttl(self, key: str) -> Step[float | None]:
        return self._add(self._handle._ttl_methods.ttl, key)

    def expire(self, key: str, ttl: Duration | None) -> Step[bool]:
        return self._add(self._handle._ttl_methods.expire, key, in_seconds(ttl))


class DictSteps[V](KeySteps[DictCalls[V]]):
    """The steps and conditions on a dictionary."""

    def require(self, key: str, value: V | None) -> Step[None]:
        """Require that `get(key)` equals a value. A missing key equals None."""
        handle = self._handle
        expected = None if value is None else handle._values.encode(value, handle.name)
        # The program may change its object later in the block, to write it back.
        accepts = partial(handle._is_equal, key, deep_copy(value))
        return self._require(
            "has the expected value", expected, Structures.dict_get, key, None, accepts=accepts
        )

    def require_absent(self, key: str) -> Step[None]:
        """Require that a key does not exist, not even with the value None."""
        return self._require("is absent", None, Structures.dict_get, key, None)

    def get(self, key: str, default: V | None = None) -> Step[V | None]:
        return self._add(Structures.dict_get, key, None, convert=partial(self._handle._read, default=default))

    def set(self, key: str, value: V, ttl: Duration | None = None, *, keep_ttl: bool = False) -> Step[None]:
        method = Structures.dict_set_keeping_ttl if keep_ttl else Structures.dict_set
        step = self._add(method, key, self._handle._encode(value), in_seconds(ttl))
        self._protect(key, value)
        return step

    def add(self, key: str, value: V, ttl: Duration | None = None) -> Step[bool]:
        return self._add(Structures.dict_add, key, self._handle._encode(value), in_seconds(ttl))

    def update(self, items: Mapping[str, V]) -> Step[None]:
        step = self._add(Structures.dict_update, self._handle._encode_items(items))
        for key, value in items.items():
            self._protect(key, value)
        return step

    def pop(self, key: str, default: V | None = None) -> Step[V | None]:
        return self._add(Structures.dict_pop, key, None, convert=partial(self._handle._read, default=default))

    def _protect(self, key: str, value: V) -> None:
        """Keep a write from erasing unknown fields, of which this process may only learn from a condition."""
        handle = self._handle

        async def check() -> None:
            if handle._values.is_outdated:
                await handle._check_stored(key)

        if handle._values.original_of(value, handle.name) is None:
            self._plan.checks.append(check)


class CounterSteps(KeySteps[CounterCalls]):
    """The steps and conditions on a counter."""

    def require(self, key: str, count: int) -> Step[None]:
        """Require that a key has this count. A missing key has the count 0."""
        return self._require(
            f"has the count {count!r}", count, Structures.counter_get, key, accepts=partial(eq, count)
        )

    def get(self, key: str) -> Step[int]:
        return self._add(Structures.counter_get, key)

    def add(self, key: str, amount: int = 1, ttl: Duration | None = None) -> Step[int]:
        return self._add(Structures.counter_add, key, amount, in_seconds(ttl))

    def pop(self, key: str) -> Step[int]:
        return self._add(Structures.counter_pop, key)


class SetSteps(Steps[SetCalls]):
    """The steps and conditions on a set."""

    def require(self, item: str) -> Step[None]:
        """Require that an item is in the set."""
        return self._require("is present", True, Structures.set_contains, item)

    def require_absent(self, item: str) -> Step[None]:
        """Require that an item is not in the set."""
        return self._require("is absent", False, Structures.set_contains, item)

    def contains(self, item: str) -> Step[bool]:
        return self._add(Structures.set_contains, item)

    def add(self, item: str) -> Step[bool]:
        return self._add(Structures.set_add, item)

    def update(self, items: Iterable[str]) -> Step[None]:
        return self._add(Structures.set_update, as_list(items))

    def discard(self, item: str) -> Step[bool]:
        return self._add(Structures.set_discard, item)
