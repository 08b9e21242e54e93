"""The instructions of a function, in a form that is easy to analyze."""

import dis
from bisect import bisect_left
from collections.abc import Iterator
from functools import lru_cache
from inspect import CO_GENERATOR
from types import CodeType
from typing import NamedTuple

_FILLERS = ("EXTENDED_ARG", "NOP", "NOT_TAKEN", "TO_BOOL")
_LOADS_OF_NAMES = ("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_ATTR", "LOAD_SUPER_ATTR", "LOAD_FAST", "LOAD_NAME")
_ENDS_OF_PATHS = ("RETURN_VALUE", "RAISE_VARARGS", "RERAISE", "JUMP_FORWARD", "JUMP_BACKWARD")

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
    step: int
    """The number of the instruction that calls the name, or otherwise of the one that loads it."""


def mentions_in(code: CodeType) -> list[Mention]:
    """Return the names that a function loads, without those of the functions inside it."""
    steps, found = steps_of(code), []
    calls: dict[Place, list[int]] = {}
    for number, step in enumerate(steps):
        if step.opname.startswith("CALL"):
            calls.setdefault(_span_of(step)[0], []).append(number)
    for number, step in enumerate(steps):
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
            Mention(step.argval, attribute, end, called_until, entered_until, later[0] if later else number)
        )
    return found


class Bypass(NamedTuple):
    """What a function can do without having got past a mention."""

    places: set[Place]
    """Where the names end that it can load, also in the functions that it can define."""
    hands_back: bool
    """Whether it can return or, if it is a generator, yield. An exception does not count."""


def bypass_of(code: CodeType, mention: Mention, *, with_handlers: bool = True) -> Bypass:
    """Follow all jumps and exception handlers from the start of a function, but not beyond a mention."""
    steps, handlers = steps_of(code), dis.Bytecode(code).exception_entries  # type: ignore[attr-defined]
    offsets, left, seen = [each.offset for each in steps], [0], set()
    while left:
        if (number := bisect_left(offsets, left.pop())) in seen or number == len(steps):
            continue
        seen.add(number)
        step = steps[number]
        left += [each.target for each in handlers if with_handlers and each.start <= step.offset < each.end]
        left += [] if step.jump_target is None else [step.jump_target]
        left += [] if number == mention.step or step.opname.startswith(_ENDS_OF_PATHS) else [step.offset + 1]
    reached = [steps[each] for each in seen]
    end = "YIELD_VALUE" if code.co_flags & CO_GENERATOR else "RETURN_VALUE"
    return Bypass({*_places_of_loads(reached)}, any(each.opname == end for each in reached))


def _places_of_loads(steps: list[dis.Instruction]) -> Iterator[Place]:
    for step in steps:
        if type(step.argval) is CodeType:
            yield from _places_of_loads(steps_of(step.argval))
        elif step.opname.startswith(_LOADS_OF_NAMES):
            yield _span_of(step)[1]


def _end_of_loads(steps: list[dis.Instruction]) -> Place:
    return max(_span_of(each)[1] for each in steps if each.opname.startswith("LOAD"))


def _span_of(step: dis.Instruction) -> tuple[Place, Place]:
    at = step.positions or dis.Positions()
    return (at.lineno or 0, at.col_offset or 0), (at.end_lineno or 0, at.end_col_offset or 0)
