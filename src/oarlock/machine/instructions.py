"""The instructions of a function, in a form that is easy to analyze."""

from __future__ import annotations

import dis
from functools import lru_cache
from types import CodeType
from typing import NamedTuple

_FILLERS = ("EXTENDED_ARG", "NOP", "NOT_TAKEN", "TO_BOOL")
_LOADS_OF_NAMES = ("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_ATTR", "LOAD_SUPER_ATTR", "LOAD_FAST", "LOAD_NAME")

type Place = tuple[int, int]
"""A line and a column."""


@lru_cache(maxsize=4096)
def steps_of(code: CodeType) -> list[dis.Instruction]:
    """Return the instructions that have an effect."""
    steps = [each for each in dis.get_instructions(code) if each.opname not in _FILLERS]
    return [half for each in steps for half in _halves_of(each)]


def _halves_of(step: dis.Instruction) -> list[dis.Instruction]:
    """Split an instruction that loads or stores two variables."""
    if step.opname.count("_FAST") < 2:
        return [step]
    kinds = [f"{each}_FAST" for each in step.opname.split("_") if each in ("LOAD", "STORE")]
    return [
        step._replace(opname=kind, opcode=dis.opmap[kind], argval=name)
        for kind, name in zip(kinds, step.argval, strict=True)
    ]


def repeats_loop(code: CodeType, offset: int) -> bool:
    """Return whether the instruction at an offset can jump back to the start of a loop."""
    return dis.opname[code.co_code[offset]] == "JUMP_BACKWARD"


def stored_attributes(code: CodeType) -> list[str]:
    """Return the attributes that a function assigns, on any object."""
    return [step.argval for step in steps_of(code) if step.opname == "STORE_ATTR"]


class Mention(NamedTuple):
    """A place where a function loads a variable or an attribute."""

    name: str
    attribute: str
    """The attribute that is loaded from it next, or ""."""
    place: Place
    """Where the name ends."""
    called_until: Place | None
    """Where the call of the name ends, if it is called."""
    entered_until: Place | None
    """Where the `with` block ends that enters the result of this call, if there is one."""
    is_conditional: bool
    """Whether an `if` can skip it."""


def mentions_in(code: CodeType) -> list[Mention]:
    """Return the names that a function loads, without those of the functions inside it."""
    steps, found = steps_of(code), []
    calls: dict[Place, list[int]] = {}
    for number, step in enumerate(steps):
        if step.opname.startswith("CALL"):
            calls.setdefault(_span_of(step)[0], []).append(number)
    skipped_until = 0
    for number, step in enumerate(steps):
        if "_IF_" in step.opname:
            skipped_until = max(skipped_until, step.jump_target or 0)
        if not step.opname.startswith(_LOADS_OF_NAMES):
            continue
        attribute = steps[number + 1].argval if steps[number + 1].opname == "LOAD_ATTR" else ""
        start, end = _span_of(step)
        later = [] if attribute else [each for each in calls.get(start, ()) if each > number]
        called_until = _span_of(steps[later[0]])[1] if later else None
        # The calls of `__exit__` have the position of the expression behind `with`.
        exits = [each for each in later[1:] if _span_of(steps[each])[1] == called_until]
        entered_until = _end_of_loads(steps[number : exits[-1]]) if exits else None
        found.append(
            Mention(step.argval, attribute, end, called_until, entered_until, step.offset < skipped_until)
        )
    return found


def _end_of_loads(steps: list[dis.Instruction]) -> Place:
    return max(_span_of(each)[1] for each in steps if each.opname.startswith("LOAD"))


def _span_of(step: dis.Instruction) -> tuple[Place, Place]:
    at = step.positions or dis.Positions()
    return (at.lineno or 0, at.col_offset or 0), (at.end_lineno or 0, at.end_col_offset or 0)
