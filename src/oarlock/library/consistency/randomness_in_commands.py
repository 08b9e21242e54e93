"""Finds the commands that visibly read the clock, use randomness, or pick from a set of strings.

Members notice that only when their results differ, which a single member never does, and which is too late
for the caller. What is certain is refused. What only a name suggests is a warning. Unlike
`oarlock.machine.analysis.randomness`, this search stays quiet about everything else.
"""

import inspect
import logging
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from types import FunctionType
from typing import Any

from oarlock.errors import UsageError
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import Program, describe
from oarlock.machine.analysis.reach import Reach
from oarlock.machine.analysis.sources import Source, sources_from
from oarlock.machine.analysis.uses import called_as, codes_in, names_in
from oarlock.machine.backends.objects import ObjectBackend
from oarlock.machine.commands import BoundCommand
from oarlock.machine.declare import options_of

_log = logging.getLogger("oarlock.library")

HOW_TO_EXEMPT = "@oarlock.command(unsafe_skip_determinism_check=True)"
_ADVICE = (
    "Pass times and random values to a command as arguments, measure durations with oarlock.now(), and take "
    "the `min` of a set"
)
_CHECK_ADVICE = "Check that code yourself, or with the pytest fixture `storm`"


def refuse_randomness(adapter: MachineAdapter) -> None:
    """Raise `UsageError` if a command on objects certainly uses a source, and is not exempt."""
    if not isinstance(adapter.backend, ObjectBackend):
        return
    program, found = Program(_classes_of(adapter)), []
    for command in _commands_of(adapter, with_exempt=False):
        with suppress(Exception):  # Only proof counts, and `warn_of_randomness` reports the failure.
            if certain := [each for each in _sources_of(command, program) if each.is_certain]:
                found.append(f"the command {command.name} uses {certain[0].text}")
    if found:
        raise UsageError(
            f"{adapter.commands.label} is not deterministic, so its members would give different answers: "
            f"{'; '.join(found)}. {_ADVICE}. If neither the state nor the result depends on that value, or "
            f"if the command has to stay as it is to open stored data, declare it with {HOW_TO_EXEMPT}"
        )


def randomness_warnings(adapter: MachineAdapter, *, with_exempt: bool = True) -> list[str]:
    """Return a warning for each place where a command, or a function that it may call, uses a source."""
    classes = _classes_of(adapter)
    program, commands = Program(classes), _commands_of(adapter, with_exempt=with_exempt)
    functions = Reach(program, [*(each.method for each in commands), *classes]).functions
    by_name: defaultdict[str, list[FunctionType]] = defaultdict(list)
    for function in functions:
        by_name[called_as(function)].append(function)
    sources = {function: sources_from(function, program) for function in functions}
    warnings: dict[str, str] = {}
    for command in commands:
        if (method := _function_of(command)) not in sources:
            continue
        named = (source for function in _called_by(method, by_name) for source in sources[function])
        for source in (*_sources_of(command, program), *named):
            warnings.setdefault(source.text, _warning(command, source))
    return list(warnings.values())


def _warning(command: BoundCommand, source: Source) -> str:
    if source.failure:
        return (
            f"the command {command.name} may use the clock or randomness unnoticed, because the search of "
            f"{source.text} has failed with {source.failure}. {_CHECK_ADVICE}"
        )
    return (
        f"the command {command.name} {'uses' if source.is_certain else 'may use'} {source.text}, "
        f"which gives a different value on each member and after each restart. {_ADVICE}"
    )


def _classes_of(adapter: MachineAdapter) -> list[type]:
    machines = [type(each) for each in (adapter.backend.machine, *adapter.parts)]
    passed = (cls for each in adapter.commands.by_name.values() for cls in each.spec.classes)
    return [*machines, *adapter.backend.classes(), *passed]


def _commands_of(adapter: MachineAdapter, *, with_exempt: bool) -> list[BoundCommand]:
    """Return each command once, although a renamed one has several entries in the table."""
    commands = {each.name: each for each in adapter.commands.by_name.values()}
    return [each for each in commands.values() if with_exempt or not options_of(each.method).is_exempt]


def _function_of(command: BoundCommand) -> Any:
    return inspect.unwrap(getattr(command.method, "__func__", command.method))


def _sources_of(command: BoundCommand, program: Program) -> list[Source]:
    return sources_from(_function_of(command), program, getattr(command.method, "__self__", None))


def _called_by(method: FunctionType, by_name: dict[str, list[FunctionType]]) -> Iterator[FunctionType]:
    """Yield a method, and the functions that it names, directly or through others."""
    found = [method]
    for function in found:
        yield function
        names = {name for code in codes_in(function.__code__) for name in names_in(code)}
        found += [each for name in sorted(names) for each in by_name.get(name, ()) if each not in found]


def warn_of_randomness(adapter: MachineAdapter) -> None:
    """Log the `randomness_warnings` of the commands that are not exempt."""
    try:
        for warning in randomness_warnings(adapter, with_exempt=False):
            _log.warning("%s. If that is harmless, declare the command with %s", warning, HOW_TO_EXEMPT)
    except Exception as error:  # Looking at a program can run any of its code, and this is only advice.
        _log.warning(
            "the search for the clock and for randomness in the commands of %s has failed with %s. %s",
            adapter.commands.label,
            describe(error),
            _CHECK_ADVICE,
        )
