"""One rule broken on purpose, and how it is put in place.

A mutation is an edit of one function's source, so that it reads like the slip of a programmer and stops
applying loudly when the code it edits changes. `broken(mutation)` puts it in place by exchanging the
function's code object, and takes it out again. The lab has some of them, too: see `shared`.
"""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from types import FunctionType

from oarlock.lab.rules import RULES
from oarlock.lab.without import edited, function_of

NONSENSE = re.compile(
    r"\b(NameError|AttributeError|TypeError|UnboundLocalError|ImportError|SyntaxError|KeyError|IndexError)\b"
)
"""Errors that show that a mutation is invalid code."""


@dataclass(frozen=True)
class Mutation:
    """One broken rule."""

    name: str
    rule: str
    """The rule, and where it is stated: "F2" is Figure 2 of the paper, numbers are the dissertation's."""
    function: Callable[..., object]
    old: str
    new: str
    seeds: int = 40
    """Within how many seeds the schedules have to notice."""
    profile: str | None = None
    """The storm that brings it out; by default each seed picks its own."""


def shared(name: str, profile: str | None = None) -> Mutation:
    """A rule that can be taken away in the lab."""
    rule = RULES[name]
    return Mutation(
        name, f"{rule.section}: {rule.sentence}", function_of(rule), rule.old, rule.new, profile=profile
    )


@contextmanager
def broken(mutation: Mutation) -> Iterator[None]:
    """Within it, the rule is broken for everyone."""
    function = mutation.function
    assert isinstance(function, FunctionType)
    original = function.__code__
    function.__code__ = edited(function, mutation.old, mutation.new, mutation.name).__code__
    try:
        yield
    finally:
        function.__code__ = original
