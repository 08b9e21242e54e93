"""Finds the source lines of the Raft core that caused each event of a simulated run.

No function names or line numbers are hard-coded. The tracer follows the core's execution with `sys.settrace`.
When the core reports an event, the tracer reads the source of the functions that are running. The result is
stored in the run's ``code`` field::

    {"functions": {ID: {"name": "votes.judge", "file": "oarlock/raft/votes.py", "line": 23,
                        "source": [LINE, …], "patched": false}},
     "events": {POSITION: {"rule": [HEADING, TEXT],
                           "calls": [{"function": ID, "lines": [0, 2], "last": 2, "decides": true}]}}}

POSITION is the index of a ``story`` event in the run's list of events. ``lines`` are the offsets of the
executed lines in ``source``, and ``last`` is the offset of the most recent one.
"""

import ast
import inspect
import sys
import textwrap
from collections.abc import Iterator, Sequence
from functools import cache
from types import CodeType, FrameType
from typing import Any

from oarlock.lab.figure2 import rule_of
from oarlock.lab.play import play
from oarlock.lab.rules import RULES
from oarlock.lab.run import Run
from oarlock.lab.world import World
from oarlock.raft import log_changes, trace
from oarlock.raft.raft import Raft

_CORE = "oarlock.raft."
_RULE_FUNCTIONS = {(rule.function.split(".")[0], rule.function.split(".")[-1]) for rule in RULES.values()}


def play_traced(
    commands: Sequence[Sequence[object]], until: float, seed: int, code_since: float | None
) -> Run:
    """Simulate `commands`, and record the source lines that caused each event from time `code_since` on."""
    if code_since is None:
        return play(commands, until, seed)
    tracer = _Tracer(code_since)
    return {**play(commands, until, seed, tracer.run), "code": tracer.code}


class _Call:
    """One call of a function of the core, with the lines that it has executed so far."""

    def __init__(self, frame: FrameType, called_at: int) -> None:
        self.code = frame.f_code
        self.module: str = frame.f_globals["__name__"]
        self.called_at = called_at
        self.lines: list[int] = []
        self.callees: list[_Call] = []

    @property
    def implements_rule(self) -> bool:
        return (self.module.removeprefix(_CORE), self.code.co_name) in _RULE_FUNCTIONS

    def descendants(self) -> Iterator[_Call]:
        for callee in self.callees:
            yield callee
            yield from callee.descendants()


class _Tracer:
    """Records the source lines that cause each event. Tracing is slow, so it starts only at time `since`."""

    def __init__(self, since: float) -> None:
        self.code: dict[str, dict[str, Any]] = {"functions": {}, "events": {}}
        self._since = since
        self._stack: list[_Call] = []

    def run(self, world: World, until: float) -> bool:
        """Like `World.run`, with tracing."""
        if self._since > 0 and not world.run(min(until, round(self._since - 0.001, 3))):
            return False
        world.on_story = self._explain
        previous = sys.gettrace()
        sys.settrace(self._on_call)
        try:
            return world.run(until)
        finally:
            sys.settrace(previous)

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> Any:
        if not frame.f_globals.get("__name__", "").startswith(_CORE) or frame.f_code.co_name[0] == "<":
            return None
        caller = self._stack[-1] if self._stack else None
        call = _Call(frame, caller.lines[-1] if caller else 0)
        if caller:
            caller.callees.append(call)
        self._stack.append(call)
        call.lines.append(frame.f_lineno - call.code.co_firstlineno)
        return self._on_line

    def _on_line(self, frame: FrameType, event: str, _argument: object) -> Any:
        if event == "line":
            self._stack[-1].lines.append(frame.f_lineno - frame.f_code.co_firstlineno)
        elif event == "return":
            self._stack.pop()
        return self._on_line

    def _explain(self, position: int, event: trace.Event, raft: Raft) -> None:
        calls: dict[CodeType, dict[str, Any]] = {}
        for call, decides in _relevant_calls(self._stack):
            shown = {"lines": sorted({*call.lines}), "last": call.lines[-1], "decides": decides}
            calls.setdefault(call.code, {"function": self._function(call), **shown})
        self.code["events"][str(position)] = {"rule": rule_of(event, raft), "calls": [*calls.values()]}

    def _function(self, call: _Call) -> str:
        name = f"{call.module.removeprefix(_CORE)}.{call.code.co_qualname}"
        patched = call.code.co_filename.startswith("<")
        key = f"{name} {call.code.co_filename}" if patched else name
        self.code["functions"][key] = {
            "name": name,
            "file": call.module.replace(".", "/") + ".py",
            "line": call.code.co_firstlineno,
            "source": _source(call.code),
            "patched": patched,
        }
        return key


def _relevant_calls(stack: list[_Call]) -> Iterator[tuple[_Call, bool]]:
    """Yield the function calls to display for an event, each with a flag: whether it made the decision."""
    decider = next((call for call in reversed(stack[1:]) if _decides(call)), stack[0])
    for call in stack:
        carries_out = stack.index(call) == stack.index(decider) + 1 and not _is_bookkeeping(call)
        yield call, call is decider or call.implements_rule or carries_out
        if call is decider:
            for callee in (each for each in call.callees if each not in stack):
                if callee.called_at in _conditions(call.code) and "." not in callee.code.co_qualname:
                    yield callee, True
                yield from ((each, True) for each in (callee, *callee.descendants()) if each.implements_rule)


def _decides(call: _Call) -> bool:
    """Whether a function call makes a Raft decision, rather than only executing or reporting one."""
    if call.module in (Raft.__module__, log_changes.__name__):
        return False
    line = call.lines[-1]
    if "trace" not in _source(call.code)[line]:
        return True
    return any(node.lineno <= line + 1 <= (node.end_lineno or 0) for node in _branches(call.code))


def _is_bookkeeping(call: _Call) -> bool:
    """Whether a call only emits the trace event, records a change to the log, or queues a message."""
    if call.module == Raft.__module__:
        return not call.code.co_name.startswith("become_")
    return call.module == log_changes.__name__ or "trace" in call.code.co_name


@cache
def _source(code: CodeType) -> list[str]:
    return textwrap.dedent(inspect.getsource(code)).splitlines()


@cache
def _branches(code: CodeType) -> list[ast.If | ast.Match]:
    nodes = ast.walk(ast.parse("\n".join(_source(code))))
    return [node for node in nodes if isinstance(node, ast.If | ast.Match)]


def _conditions(code: CodeType) -> set[int]:
    """Return the offsets of the lines on which a function evaluates an `if` or a `match`."""
    tests = [node.test if isinstance(node, ast.If) else node.subject for node in _branches(code)]
    return {line for test in tests for line in range(test.lineno - 1, test.end_lineno or test.lineno)}
