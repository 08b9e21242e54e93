"""Judges a learner's functions: tries all small inputs, and looks for a short run that fails.

This module runs the learner's code and patches the core. Only `oarlock.lab.exercises.worker` and the web
worker of the static site import it, never a server.
"""

import inspect
import math
from collections.abc import Callable, Iterator, Sequence
from copy import copy
from itertools import groupby
from typing import Any

import msgspec

from oarlock.lab.exercises import answers, safe_results, scenarios
from oarlock.lab.exercises.adapter import Adapter
from oarlock.lab.exercises.catalogue import EXERCISES
from oarlock.lab.exercises.learner import Learner, Mistake
from oarlock.lab.exercises.meanings import meaning
from oarlock.lab.exercises.scenarios import Scenario
from oarlock.lab.exercises.small_calls import SMALL_CALLS
from oarlock.lab.exercises.trial import PROGRESS, PROPERTIES, Trial, Violated, Violation
from oarlock.lab.exercises.verdict import FILE, TOGETHER, Call, Flaw, ScriptLine, Verdict, shown
from oarlock.lab.play import run_of
from oarlock.lab.without import patched
from oarlock.raft.types import NOBODY, NodeId

PATIENCE = 6
"""Seconds in which a cluster has to recover. One failed election after another can take longer, but then the
core's own rules fail too, and the scenario does not count."""
TIMER_PATIENCE = 15
"""The same with the learner's election timer, whose luck differs from that of the core's timer."""
RANDOM_RUNS = 2
SUSPICIOUS_RUNS = 12
"""The number of random scenarios for a function that has departed from the paper, without harm so far."""


def check(
    source: str,
    name: str,
    passed: Sequence[str] = (),
    tick: Callable[[], None] = lambda: None,
    *,
    shrink: bool = True,
) -> Verdict:
    """Return the verdict on one function of a learner's file. All other rules are the core's own.

    Args:
        name: the name of the function, `FILE` or `TOGETHER`.
        passed: for `TOGETHER`, the functions that run in the same cluster.
        tick: called before each simulation and while the learner's code takes steps, for a watchdog.
        shrink: whether to shorten a run that fails, which takes most of the time.
    """
    try:
        learner = Learner(source, tick)
        if name == FILE:
            return Verdict(name, "passed")
        if name == TOGETHER and len(passed) < 2:
            return Verdict(name, "skipped")
        if name != TOGETHER and name not in learner.written:
            return Verdict(name, "missing" if name in learner.missing else "empty")
        names = passed if name == TOGETHER else [name]
        adapter = Adapter()
        with patched([edit for each in names for edit in EXERCISES[each].edits], name, learner=adapter):
            return _Search(learner, adapter, name, tick).verdict(shrink)
    except Mistake as mistake:
        return Verdict(name, "failed", text=str(mistake), line=mistake.line)


def check_small_inputs(learner: Learner, name: str) -> Verdict | None:
    """Return the verdict on the first small input for which a function fails or has a flaw, if any.

    An unsafe result takes precedence over a slow one, because it is the worse mistake.
    """
    calls: list[_Asked] = []
    slow: Flaw | None = None
    for arguments in SMALL_CALLS[name]():
        asked = _Asked(name, arguments)
        try:
            asked.result = learner.call(name, tuple(map(copy, arguments)))
        except Mistake as mistake:
            asked.output = learner.output
            return Verdict(name, "failed", text=str(mistake), line=mistake.line, call=asked.formatted())
        asked.output = learner.output
        calls.append(asked)
        if (flaw := asked.flaw()) and flaw.kind != safe_results.Slow.kind:
            return Verdict(name, "failed", line=learner.line_of(name), flaw=flaw)
        slow = slow or flaw
    if name == "election_timeout":
        slow = slow or _too_little_spread(calls)
    return None if slow is None else Verdict(name, "failed", line=learner.line_of(name), flaw=slow)


def _too_little_spread(timeouts: Sequence[_Asked]) -> Flaw | None:
    """Return the flaw of an election timer that no single call shows."""
    for minimum, group in groupby(timeouts, key=lambda asked: asked.arguments[0]):
        calls = list(group)
        try:
            safe_results.election_timeouts([asked.result for asked in calls], minimum)
        except safe_results.Slow as slow:
            return Flaw(slow.kind, str(slow), calls[-1].formatted())
    return None


class _Asked(msgspec.Struct):
    """A call of the learner's function, before it is formatted as a `Call`."""

    name: str
    arguments: tuple[Any, ...]
    time: float | None = None
    member: NodeId = NOBODY
    position: int = 0
    """The number of events in the run before the call."""
    result: Any = None
    output: str = ""

    def formatted(self) -> Call:
        names = inspect.signature(getattr(answers, self.name)).parameters
        arguments = ", ".join(
            f"{name}={shown(value)}" for name, value in zip(names, self.arguments, strict=True)
        )
        result = None if self.result is None else shown(self.result)
        expected = None
        if result and EXERCISES[self.name].has_one_answer:
            expected = shown(getattr(answers, self.name)(*self.arguments))
        return Call(f"{self.name}({arguments})", result, expected, self.time, self.member, self.output)

    def flaw(self) -> Flaw | None:
        """Return why the result is not allowed, or None if it is, or if the call had no usable result."""
        if self.result is None:
            return None
        try:
            getattr(safe_results, self.name)(self.result, *self.arguments)
        except safe_results.Unsafe as unsafe:
            return Flaw(unsafe.kind, str(unsafe), self.formatted())
        return None


class _Attempt:
    """One trial, in which the learner's functions answer until they have departed `departures_max` times.

    A *departure* is a call whose result differs from that of the core's rule. The later calls get the core's
    results.
    """

    def __init__(self, learner: Learner, trial: Trial, departures_max: float) -> None:
        self._learner = learner
        self._departures_max = departures_max
        self.trial = trial
        self.departures: list[_Asked] = []
        self.last: _Asked | None = None
        self.line: int | None = None
        """The line of the mistake that ended the trial, if one did."""

    def ask(self, member: NodeId, name: str, *arguments: Any) -> Any:
        trial = self.trial
        expected = getattr(answers, name)(*arguments)
        if len(self.departures) >= self._departures_max or trial.violation is not None:
            return expected
        self.last = asked = _Asked(name, arguments, trial.now, member, len(trial.recorder.events))
        try:
            asked.result = copy(self._learner.call(name, tuple(map(copy, arguments))))
        except Mistake as mistake:
            self.line = mistake.line
            raise Violated(None, str(mistake)) from None
        finally:
            asked.output = self._learner.output
        if asked.result != expected:
            self.departures.append(asked)
            if EXERCISES[name].has_one_answer:
                trial.overruled = member, trial.now
        return asked.result

    def fails_like(self, violation: Violation) -> bool:
        return self.trial.violation is not None and self.trial.violation.violated == violation.violated


class _Search:
    """Looks for a scenario in which the learner's functions fail. The core has to be patched already."""

    def __init__(self, learner: Learner, adapter: Adapter, name: str, tick: Callable[[], None]) -> None:
        self._learner = learner
        self._adapter = adapter
        self._name = name
        self._tick = tick
        self._has_departed = False
        self._failed: Verdict | None = None
        """The verdict if no run fails, once the function has failed or had a flaw in a single call."""

    def verdict(self, shrink: bool) -> Verdict:
        if self._name != TOGETHER:
            self._failed = check_small_inputs(self._learner, self._name)
        runs, sample = 0, None
        for scenario in self._scenarios():
            attempt = self._play(scenario)
            violation = attempt.trial.violation
            if violation is not None and self._is_fair(scenario):
                return self._failure(self._shrunk(scenario, violation) if shrink else scenario, runs)
            if violation is None:
                runs, sample = runs + 1, sample or run_of(attempt.trial, attempt.trial.commands)
            self._has_departed |= any(EXERCISES[each.name].has_one_answer for each in attempt.departures)
            self._failed = self._failed or self._flaw_among(attempt.departures)
        return self._failed or Verdict(self._name, "passed", runs, run=sample)

    def _scenarios(self) -> Iterator[Scenario]:
        yield from scenarios.AIMED[self._name]
        for number in range(SUSPICIOUS_RUNS):
            if number >= RANDOM_RUNS and not (self._has_departed or self._failed):
                return
            yield scenarios.random_scenario(self._name, number)

    def _flaw_among(self, departures: Sequence[_Asked]) -> Verdict | None:
        """Return the verdict on the first flawed result in a run, which may have larger inputs."""
        for asked in departures:
            if flaw := asked.flaw():
                return Verdict(self._name, "failed", line=self._learner.line_of(asked.name), flaw=flaw)
        return None

    def _play(self, scenario: Scenario, departures_max: float = math.inf) -> _Attempt:
        self._tick()
        self._learner.reload()
        patience = TIMER_PATIENCE if self._name in ("election_timeout", TOGETHER) else PATIENCE
        attempt = _Attempt(self._learner, Trial(scenario, patience), departures_max)
        self._adapter.trial, self._adapter.ask = attempt.trial, attempt.ask
        attempt.trial.play()
        return attempt

    def _is_fair(self, scenario: Scenario) -> bool:
        """Whether the core's own rules pass. A scenario that has lost its `restart` may be hopeless."""
        return self._play(scenario, departures_max=0).trial.violation is None

    def _shrunk(self, scenario: Scenario, violation: Violation) -> Scenario:
        """Remove commands for as long as the same property is violated: first many at a time, then each."""
        size = len(scenario.commands)
        while True:
            before = scenario
            size = max(1, size // 2)
            for start in reversed(range(1, len(scenario.commands), size)):
                commands = scenario.commands[:start] + scenario.commands[start + size :]
                shorter = Scenario(commands, scenario.seed)
                if self._play(shorter).fails_like(violation) and self._is_fair(shorter):
                    scenario = shorter
            if size == 1 and scenario == before:
                return scenario

    def _decider(self, scenario: Scenario, attempt: _Attempt, violation: Violation) -> _Asked | None:
        """Return the call after which even the core's own rules no longer prevent the violation."""
        if violation.violated is None or not attempt.departures:
            return attempt.last
        if violation.violated == PROGRESS:
            # The core's rules could recover at any time, so show what still blocks.
            return attempt.departures[-1]
        harmless, harmful = 0, len(attempt.departures)
        while harmful - harmless > 1:
            middle = (harmless + harmful) // 2
            if self._play(scenario, middle).fails_like(violation):
                harmful = middle
            else:
                harmless = middle
        return attempt.departures[harmful - 1]

    def _failure(self, scenario: Scenario, runs: int) -> Verdict:
        attempt = self._play(scenario)
        trial, violation = attempt.trial, attempt.trial.violation
        asked = self._decider(scenario, attempt, violation) if violation else None
        if violation is None or asked is None:
            text = "The same run has different outcomes. The result must depend only on the arguments."
            raise Mistake(text, self._learner.line_of(self._name))
        call = asked.formatted()
        outcome = f"returns {call.result}" if call.result else "fails"
        story = [call.time, "story", call.member, f"Your {call.text} {outcome}.", ""]
        trial.recorder.events.insert(asked.position, story)
        commands = [each for each in trial.commands if each[0] <= violation.time]
        return Verdict(
            self._name,
            "failed",
            runs,
            violation.violated,
            PROPERTIES.get(violation.violated or "", ""),
            violation.text,
            attempt.line or self._learner.line_of(asked.name),
            call,
            asked.flaw() or (self._failed.flaw if self._failed else None),
            run_of(trial, commands),
            tuple(ScriptLine(time, command.text, meaning(command)) for time, command in commands),
        )
