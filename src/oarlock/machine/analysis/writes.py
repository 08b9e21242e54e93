"""`written_attributes`: reads from the bytecode of functions which attributes they may change in place."""

import dis
from collections.abc import Container, Iterable, Iterator, Sequence
from types import FunctionType

from oarlock.machine.analysis.uses import CONSTRUCTORS, codes_in
from oarlock.machine.instructions import steps_of

UNKNOWN = ""
"""Stands for an object that may belong to any attribute, such as the variable of a loop."""

_OPERANDS = {"STORE_ATTR": 1, "DELETE_ATTR": 1, "STORE_SUBSCR": 2, "DELETE_SUBSCR": 2, "STORE_SLICE": 3}
"""How many slots of the stack each instruction's target takes."""
_CHANGING_METHODS = frozenset(
    [
        *("append", "appendleft", "clear", "extend", "extendleft", "insert", "pop", "popleft", "remove"),
        *("reverse", "rotate", "sort", "move_to_end", "popitem", "setdefault", "subtract", "update"),
        *("add", "difference_update", "discard", "intersection_update", "symmetric_difference_update"),
    ]
)
_CHANGING_FUNCTIONS = ("heappop", "heappush", "heappushpop", "heapreplace", "insort", "setattr")
_BUILDING_FUNCTIONS = ("Counter", "OrderedDict", "defaultdict", "deque", "dict", "list", "set", "sorted")


def written_attributes(functions: Iterable[FunctionType], owners: Container[str]) -> set[str]:
    """Return the attributes of `self` that functions visibly assign or write into, and perhaps `UNKNOWN`.

    `self.table.setdefault` does not count, because it changes no item that the table has already.

    Args:
        owners: The qualified names of the classes whose attributes are meant.
    """
    found: set[str] = set()
    for function in functions:
        if function.__name__ not in CONSTRUCTORS:
            is_own = function.__qualname__.rpartition(".")[0] in owners
            for code in codes_in(function.__code__):
                found.update(_written_by(steps_of(code), "self" if is_own else ""))
    return found


def _written_by(steps: Sequence[dis.Instruction], owner: str) -> Iterator[str]:
    built = _variables_with_new_containers(steps)
    for number, step in enumerate(steps):
        if step.opname in _OPERANDS:  # In `+=`, the new value lies above the target.
            slots = _OPERANDS[step.opname] + (steps[number - 1].opname == "SWAP")
        elif step.opname == "LOAD_ATTR" and step.argval in _CHANGING_METHODS:
            slots = 1
        else:
            if step.opname in ("LOAD_GLOBAL", "LOAD_ATTR") and step.argval in _CHANGING_FUNCTIONS:
                yield UNKNOWN
            continue
        target = [*_operands(steps[:number], slots), step]
        variable = _variable_of(target[0])
        if variable == owner:
            if step.argval != "setdefault" or len(target) > 3:
                yield target[1].argval if target[1].opname.endswith("_ATTR") else _field_of(step)
        elif variable not in built or step.opname == "STORE_ATTR":  # A new list may hold old records.
            yield UNKNOWN


def _field_of(step: dis.Instruction) -> str:
    return str(step.argval) if step.opname == "STORE_ATTR" else UNKNOWN


def _variable_of(load: dis.Instruction) -> str | None:
    return load.argval if load.opname.startswith(("LOAD_FAST", "LOAD_DEREF")) else None


def _operands(earlier: Sequence[dis.Instruction], slots: int) -> Sequence[dis.Instruction]:
    """Return the instructions that have filled the top slots of the stack, or none if they have a branch."""
    for number in reversed(range(len(earlier))):
        step = earlier[number]
        if "JUMP" in step.opname:
            break
        if (slots := slots - dis.stack_effect(step.opcode, step.arg, jump=False)) <= 0:
            return earlier[number:]
    return ()


def _variables_with_new_containers(steps: Sequence[dis.Instruction]) -> set[str]:
    """Return the variables that are only assigned as in `rows = []` or `rows = sorted(self.rows)`."""
    built, others = set[str](), set[str]()
    for number, step in enumerate(steps):
        if step.opname in ("STORE_FAST", "STORE_DEREF"):
            (built if _builds_container(steps[:number]) else others).add(step.argval)
    return built - others


def _builds_container(earlier: Sequence[dis.Instruction]) -> bool:
    if not earlier or not (value := _operands(earlier, 1)):
        return False
    if value[-1].opname.startswith("CALL"):
        return value[0].opname == "LOAD_GLOBAL" and value[0].argval in _BUILDING_FUNCTIONS
    return value[-1].opname.startswith(("BUILD_", "LIST_EXTEND"))
