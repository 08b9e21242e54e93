"""`Captures`: captures the state of an adapter for snapshots and checksums, in the application's context."""

from collections.abc import Callable
from contextlib import closing
from typing import TYPE_CHECKING, cast

from oarlock.machine.backends.objects import ObjectBackend
from oarlock.machine.built_in.extensions import NotEnabled
from oarlock.machine.ports import Capture, CaptureFailed
from oarlock.machine.snapshots.advice import NEEDS_UPGRADE
from oarlock.machine.snapshots.census import Stepwise, finish
from oarlock.machine.snapshots.state_sums import Checkable

if TYPE_CHECKING:
    from oarlock.machine.adapter import MachineAdapter


class Captures:
    """Adds the sessions, the version and the built-in state to what a backend captures.

    The methods raise `CaptureFailed`. While the steps of a capture run, no entry may be applied.

    Args:
        veto: Called before a snapshot of objects. The capture calls its result, which says why no snapshot
            may be written, or returns "".
    """

    def __init__(self, adapter: MachineAdapter, veto: Callable[[], Callable[[], str]]) -> None:
        self._adapter, self._veto = adapter, veto

    def snapshot(self, *, whole: bool = False) -> Capture:
        self._check_snapshots_enabled()
        adapter, backend = self._adapter, self._adapter.backend
        if isinstance(backend, ObjectBackend):
            return adapter.as_machine(lambda: finish(self._object_steps(backend, whole)))
        decimal = adapter.context.changed_decimal()
        return adapter.as_machine(
            lambda: backend.capture(adapter.sessions, adapter.version, adapter.extensions, whole, decimal)
        )

    def snapshot_steps(self, *, whole: bool = False) -> Stepwise[Capture]:
        self._check_snapshots_enabled()
        return self._steps(self._object_steps(cast(ObjectBackend, self._adapter.backend), whole))

    def _object_steps(self, backend: ObjectBackend, whole: bool) -> Stepwise[Capture]:
        adapter = self._adapter
        decimal = adapter.context.changed_decimal()
        steps = backend.capture_steps(adapter.sessions, adapter.version, adapter.extensions, whole, decimal)
        return _unless(self._veto(), steps)

    def state(self) -> Checkable | None:
        adapter = self._adapter
        return adapter.as_machine(lambda: adapter.backend.capture_state(adapter.extensions.level))

    def state_steps(self) -> Stepwise[Checkable | None]:
        backend = cast(ObjectBackend, self._adapter.backend)
        return self._steps(backend.capture_state_steps(self._adapter.extensions.level))

    def _check_snapshots_enabled(self) -> None:
        adapter = self._adapter
        if adapter.can_snapshot and not adapter.snapshots_enabled:
            problem = f"{adapter.commands.label} has no `restore` for its state. {NEEDS_UPGRADE}"
            raise CaptureFailed(problem) from NotEnabled(problem)

    def _steps[T](self, steps: Stepwise[T]) -> Stepwise[T]:
        with closing(steps):
            while True:
                try:
                    self._adapter.as_machine(steps.__next__)
                except StopIteration as done:
                    return cast("T", done.value)
                yield


def _unless[T](objection: Callable[[], str], steps: Stepwise[T]) -> Stepwise[T]:
    if problem := objection():
        raise CaptureFailed(problem) from ValueError(problem)
    return (yield from steps)
