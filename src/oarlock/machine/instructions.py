"""The instructions of a function, in a form that is easy to analyze."""

from __future__ import annotations

import dis
from functools import lru_cache
from types import CodeType

_FILLERS = ("EXTENDED_ARG", "NOP", "NOT_TAKEN", "TO_BOOL")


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
