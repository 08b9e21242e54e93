"""Minimizes the parameters and faults (the plan) of a failed simulation, while preserving the failure.

The method is delta debugging (Zeller and Hildebrandt, 2002): remove or simplify a part of the plan, and keep
the smaller plan if it still fails in the same way. `oarlock.sim.campaigns.failure.kind` decides which
failures count as the same. The shrinker tries, in this order,

- to end the fault injection phase at the time of the failure;
- to remove faults, large groups first;
- to reduce the number of members, clients and keys;
- to shorten the fault injection phase;
- to reset parameters to their defaults;
- to simplify each fault: fewer targets, and round numbers.

The shrinker repeats its passes until the simulation cannot be reduced further.

Reducing a simulation changes its packet delays, so a timing-dependent failure may not recur. When no smaller
simulation fails with the original seed, a few other seeds are tried.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from itertools import islice
from typing import Any

import msgspec

from oarlock.errors import UsageError
from oarlock.sim.campaigns.failure import kind
from oarlock.sim.campaigns.worker import Outcome
from oarlock.sim.plan import LEADER, NEWCOMER, Parameters, Plan

OTHER_SEEDS = 3
"""Number of other seeds to try for each smaller simulation, once the original seed yields no progress."""
_KEPT = frozenset({"workload", "members", "clients", "keys", "safety_seconds"})
"""The parameters that the shrinker does not reset to defaults: they are fixed, or have their own pass."""
_replace = msgspec.structs.replace


class Shrinker:
    """Looks for a smaller simulation that fails in the same way as a given one.

    Args:
        outcome: the outcome of the simulation that failed.
        run: runs the simulation of a plan, as `Pool.run` does.
        jobs: how many plans to try at a time.
        on_better: called whenever a smaller plan fails, with its outcome and the number of plans tried.
        stop: polled between simulations; if it returns True, the search ends with the smallest plan so far.

    Attributes:
        best: the outcome of the smallest plan so far that fails in the same way.
        runs: how many plans were tried.
    """

    def __init__(
        self,
        outcome: Outcome,
        run: Callable[[Plan], Awaitable[Outcome]],
        *,
        jobs: int = 1,
        on_better: Callable[[Outcome, int], None] = lambda outcome, runs: None,
        stop: Callable[[], bool] = lambda: False,
    ) -> None:
        if outcome.failure is None:
            raise UsageError(f"seed {outcome.plan.seed} passes: there is nothing to shrink")
        self.best = outcome
        self.runs = 0
        self._kind = kind(outcome.failure)
        self._run = run
        self._jobs = jobs
        self._on_better = on_better
        self._stop = stop
        self._seed = outcome.plan.seed
        self._seeds: tuple[int, ...] = (0,)
        self._tried: set[bytes] = {msgspec.json.encode(outcome.plan)}

    async def shrink(self) -> Outcome:
        """Repeat all shrinking passes until the simulation cannot be reduced further."""
        while await self._round() and not self._stop():
            pass
        self._seeds = tuple(range(OTHER_SEEDS + 1))
        while await self._round() and not self._stop():
            pass
        return self.best

    async def _round(self) -> bool:
        """Run every shrinking pass once, and return whether the failing simulation became smaller."""
        before = self.best
        await self._first(self._ended_at_failure())
        await self._first(self._fewer_procedures())
        await self._first(self._fewer_divergences())
        await self._fewer_faults()
        for name in ("members", "clients", "keys"):
            await self._first(self._fewer(name))
        await self._first(self._shorter())
        for names in _parameter_names(Parameters()):
            await self._first(self._default(names))
        for number in range(len(self.best.plan.faults)):
            await self._first(self._simpler(number))
        return self.best is not before

    # ---- Running candidates

    async def _first(self, candidates: Iterable[Plan]) -> bool:
        """Adopt the first candidate plan that reproduces the failure, and return whether there was one."""
        waiting = self._new(candidates)
        while plans := list(islice(waiting, self._jobs)):
            if self._stop():
                return False
            self.runs += len(plans)
            for outcome in await asyncio.gather(*map(self._run, plans)):
                if outcome.failure is not None and kind(outcome.failure) == self._kind:
                    self.best = outcome
                    self._on_better(outcome, self.runs)
                    return True
        return False

    def _new(self, candidates: Iterable[Plan]) -> Iterator[Plan]:
        for candidate in candidates:
            if _replace(candidate, seed=self.best.plan.seed) == self.best.plan:
                continue  # a plan that differs only in its seed is not smaller
            for number in self._seeds:
                plan = _replace(candidate, seed=self._seed + number)
                encoded = msgspec.json.encode(plan)
                if encoded not in self._tried:
                    self._tried.add(encoded)
                    yield plan

    # ---- Passes

    def _ended_at_failure(self) -> Iterator[Plan]:
        report = self.best.report
        if report is not None and report.phase == "safety":
            yield _with_parameter(self.best.plan, "safety_seconds", round(report.seconds + 0.01, 2))

    async def _fewer_faults(self) -> None:
        """Try removing all faults, then each half, each quarter, and so on down to single faults."""
        size = len(self.best.plan.faults)
        while size >= 1:
            start = 0
            while start < len(self.best.plan.faults):
                faults = self.best.plan.faults
                left = faults[:start] + faults[start + size :]
                if not await self._first([_replace(self.best.plan, faults=left)]):
                    start += size
                if self._stop():
                    return
            size //= 2

    def _fewer_procedures(self) -> Iterator[Plan]:
        procedures = self.best.plan.procedures
        for number in range(len(procedures)):
            yield _replace(self.best.plan, procedures=procedures[:number] + procedures[number + 1 :])

    def _fewer_divergences(self) -> Iterator[Plan]:
        divergences = self.best.plan.divergences
        for number in range(len(divergences)):
            yield _replace(self.best.plan, divergences=divergences[:number] + divergences[number + 1 :])

    def _fewer(self, name: str) -> Iterator[Plan]:
        plan = self.best.plan
        for number in range(1, getattr(plan.parameters, name)):
            yield _with_parameter(plan, name, number)

    def _shorter(self) -> Iterator[Plan]:
        plan = self.best.plan
        seconds = plan.parameters.safety_seconds
        for share in (0.1, 0.25, 0.5, 0.75):
            yield _with_parameter(plan, "safety_seconds", round(seconds * share, 2))

    def _default(self, names: tuple[str, ...]) -> Iterator[Plan]:
        plan = self.best.plan
        yield _replace(plan, parameters=_with_default(plan.parameters, Parameters(), names))

    def _simpler(self, number: int) -> Iterator[Plan]:
        """Yield variants of the simulation in which one fault has fewer targets, or rounder numbers."""
        faults = self.best.plan.faults
        fault = faults[number]
        others = [
            _replace(fault, targets=fault.targets[:position] + fault.targets[position + 1 :])
            for position in range(len(fault.targets))
            if len(fault.targets) > 1
        ]
        for digits in (0, 1, 2):
            numbers = {name: round(getattr(fault, name), digits) for name in ("at", "seconds", "amount")}
            others.append(_replace(fault, **numbers))
        for other in others:
            changed = sorted([*faults[:number], other, *faults[number + 1 :]], key=lambda each: each.at)
            yield _replace(self.best.plan, faults=tuple(changed))


def _with_parameter(plan: Plan, name: str, value: Any) -> Plan:
    """Change one parameter of a simulation plan, and drop the faults that no longer apply."""
    parameters = _replace(plan.parameters, **{name: value})
    names = {LEADER, NEWCOMER, *(f"n{number}" for number in range(1, parameters.members + 1))}
    faults = []
    for fault in plan.faults:
        targets = tuple(target for target in fault.targets if target in names)
        if fault.at < parameters.safety_seconds and (targets or not fault.targets):
            faults.append(_replace(fault, targets=targets))
    return _replace(plan, parameters=parameters, faults=tuple(faults))


def _parameter_names(values: msgspec.Struct) -> Iterator[tuple[str, ...]]:
    """Yield the attribute path of every parameter that may be reset to its default."""
    for name in values.__struct_fields__:
        value = getattr(values, name)
        if isinstance(value, msgspec.Struct):
            yield from ((name, *rest) for rest in _parameter_names(value))
        elif name not in _KEPT:
            yield (name,)


def _with_default(values: Any, defaults: Any, names: tuple[str, ...]) -> Any:
    name, *rest = names
    default = getattr(defaults, name)
    if rest:
        default = _with_default(getattr(values, name), default, tuple(rest))
    return _replace(values, **{name: default})
