"""`CallMeter`: counts and times the calls of one member's callers, for each method of the class."""

from bisect import bisect_left
from collections.abc import Sequence
from itertools import repeat
from typing import Any

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS, Busy
from oarlock.library.methods import Methods
from oarlock.library.outcomes import outcome_of
from oarlock.runtime.metrics import CALL_BOUNDS, MethodCalls
from oarlock.runtime.proposals import TAG_BYTES
from oarlock.runtime.runtime import Runtime

IN_BULK = object()
"""The request of a proposal that the meter records together with its group, as if all had begun at once.

A call that goes straight into the log is so cheap that reading the clock for it would be noticeable.
"""


class _Named(msgspec.Struct, array_like=True, gc=False):
    """The beginning of a `Call`."""

    name: str


_decode_named = msgpack_decoder(_Named).decode


def name_in(call: bytes) -> str:
    """Return the name of the method in an encoded call, or "" if it is none."""
    try:
        return _decode_named(call).name
    except DECODE_ERRORS:
        return ""


class CallMeter:
    """Records calls in `RuntimeMetrics.calls`. It ignores any other name, so a client cannot add a label."""

    def __init__(self, runtime: Runtime, methods: Methods) -> None:
        self.clock = runtime.pace.clock
        calls = runtime.observations.calls
        self._by_name = {
            name: calls.setdefault(current, MethodCalls(kind)) for name, current, kind in methods.names()
        }
        runtime.observe_proposals(self._record_group, self.clock)

    def record(self, name: str, began: float, error: BaseException | None = None, count: int = 1) -> None:
        """Record calls that end now, with an exception or else with their results."""
        if (calls := self._by_name.get(name)) is not None:
            seconds, durations = self.clock() - began, calls.durations
            durations.counts[bisect_left(CALL_BOUNDS, seconds)] += count
            durations.seconds += seconds * count
            if error is not None:
                outcome = outcome_of(error)
                calls.failures[outcome] = calls.failures.get(outcome, 0) + count

    def _record_group(
        self,
        commands: list[bytes],
        requests: list[Any],
        outcomes: Sequence[Any],
        has_failures: bool,
        began: float,
    ) -> None:
        if not (count := requests.count(IN_BULK)):
            return
        if count == len(requests) and not has_failures:
            name = name_in(commands[0][TAG_BYTES:])
            if count == 1 or _all_call(name, commands):
                return self.record(name, began, None, count)
        for command, request, outcome in zip(commands, requests, outcomes, strict=True):
            # A command that a switch of builds has made void is recorded when its repetition ends.
            if request is IN_BULK and not (isinstance(outcome, Busy) and outcome.code == "other_build"):
                error = outcome if isinstance(outcome, BaseException) else None
                self.record(name_in(command[TAG_BYTES:]), began, error)


def _all_call(name: str, commands: list[bytes]) -> bool:
    """Whether all tagged commands call one method, whose name follows the header of an array."""
    return all(map(bytes.startswith, commands, repeat(msgspec.msgpack.encode(name)), repeat(TAG_BYTES + 1)))
