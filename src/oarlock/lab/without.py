"""Disables or replaces a rule of the Raft algorithm by patching the core's code in this process."""

import inspect
import linecache
import textwrap
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from importlib import import_module
from types import FunctionType

from oarlock.lab.rules import Edit, Rule


@contextmanager
def disabled(rules: Iterable[Rule]) -> Iterator[None]:
    """Disable Raft rules for all Raft cores in this process, and restore the rules on exit."""
    with ExitStack() as restore:
        for rule in rules:
            restore.enter_context(patched([Edit(rule.function, rule.old, rule.new)], rule.name))
        yield


@contextmanager
def patched(edits: Iterable[Edit], name: str, **names: object) -> Iterator[None]:
    """Edit the code of all Raft cores in this process, and restore it on exit.

    Args:
        name: identifies the edits in errors and tracebacks.
        names: additional global variables for the edited code.
    """
    with ExitStack() as restore:
        for number, edit in enumerate(edits):
            function = function_of(edit)
            restore.callback(setattr, function, "__code__", function.__code__)
            label = f"{name} {number}" if number else name
            function.__code__ = edited(function, edit.old, edit.new, label).__code__
            for key, value in names.items():
                function.__globals__[key] = value
                restore.callback(function.__globals__.pop, key, None)
        yield


def function_of(rule: Edit | Rule) -> FunctionType:
    """Return the function of the core that implements a rule."""
    module, *names = rule.function.split(".")
    found: object = import_module(f"oarlock.raft.{module}")
    for name in names:
        found = getattr(found, name)
    if not isinstance(found, FunctionType):
        raise LookupError(f"{rule.function} is not a function")
    return found


def edited(function: Callable[..., object], old: str, new: str, name: str) -> FunctionType:
    """Recompile a function after replacing `old` with `new` in its source. `old` must occur exactly once.

    Args:
        name: identifies the edit in errors and tracebacks.
    """
    source = textwrap.dedent(inspect.getsource(function))
    if source.count(old) != 1:
        raise LookupError(
            f"the edit {name} replaces {old!r}, which is {source.count(old)} times in "
            f"{function.__qualname__}: bring the edit up to date"
        )
    source, file = source.replace(old, new), f"<{name}>"
    code = compile(source, file, "exec")
    # Register the source, so that the result can be edited again and appears in tracebacks.
    linecache.cache[file] = len(source), None, source.splitlines(keepends=True), file
    namespace: dict[str, object] = {}
    exec(code, function.__globals__, namespace)
    result = namespace[function.__name__]
    result = getattr(result, "fget", getattr(result, "__func__", result))  # a property, a class method
    if not isinstance(result, FunctionType):
        raise LookupError(f"the edit {name} makes {function.__qualname__} something other than a function")
    return result
