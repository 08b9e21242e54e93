"""`Uses`: reads from the bytecode of functions what they do with each attribute and global.

A snapshot has to store whatever commands can change. Most changes are no assignments: `self.orders.append(x)`
loads the attribute, just as `len(self.orders)` does. The difference lies in what happens to the value next.

A *load* is an instruction that puts a named value on the stack, and its *consumer* is the one that takes the
value off again. The consumer is found by adding up the stack effects of the instructions between them. A
load is a *read* if its consumer can neither change the value nor pass it on, like a comparison. If the
consumer takes an item or a field, or stores the value in a local variable, the question is asked again about
that. The answer depends on the present value: a lookup reads a `dict`, but may change a `defaultdict`.

An answer may be too cautious, but must not call a change a read. So attributes go by name, whatever object
they belong to, and only a few listed patterns count as harmless. Anything else counts as a change, including
a branch that cannot be followed, and an instruction that a later Python adds.

The functions above `Uses` answer smaller questions about one function, such as which full names it refers to.
Bytecode changes with each Python, so only this module, `writes` and `oarlock.machine.instructions` know
opcodes. The exception is `code_identity`, whose checksums are stored.
"""

import builtins
import dis
import enum
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import pairwise
from types import CodeType, FunctionType, ModuleType, TracebackType
from typing import Any, Literal, NamedTuple

from oarlock.machine.analysis.contents import is_fixed, items_of
from oarlock.machine.annotations import signature_of
from oarlock.machine.encoding.graph import OBJECT, attributes, layout
from oarlock.machine.encoding.mappings import FrozenDict
from oarlock.machine.instructions import steps_of

_LOADS = ("LOAD_ATTR", "LOAD_GLOBAL", "LOAD_DEREF")
_ASSIGNMENTS = ("STORE_ATTR", "DELETE_ATTR")
_CONSTANTS = ("LOAD_CONST", "LOAD_COMMON_CONSTANT", "LOAD_SMALL_INT")
_TESTS = (
    *("CONTAINS_OP", "COMPARE_OP", "IS_OP", "UNARY_NOT"),
    *("CONVERT_VALUE", "FORMAT_SIMPLE", "FORMAT_WITH_SPEC"),
)
_CONTAINERS = (dict, FrozenDict, list, tuple, set, frozenset, deque, Counter, OrderedDict)
"""The containers that a read never changes, unlike a `defaultdict`."""
_READING_METHODS = frozenset(["copy", "count", "get", "index", "items", "keys", "values"])
_READING_FUNCTIONS = frozenset(
    [
        "all",
        "any",
        "dict",
        "enumerate",
        "frozenset",
        "len",
        "list",
        "max",
        "min",
        "set",
        "sorted",
        "sum",
        "tuple",
    ]
)
CONSTRUCTORS = frozenset(["__init__", "__new__", "__post_init__", "__attrs_post_init__", "model_post_init"])
_STATEMENT_ENDS = ("STORE_", "POP_TOP", "POP_JUMP", "RETURN_VALUE", "RAISE_VARARGS")
_SETTERS = frozenset(["__setattr__", "force_setattr", "setattr", "setdefault"])
RESULT = "<result>"
"""The target of a `return` statement: see `Store`."""


class _Place(NamedTuple):
    """One instruction of a function."""

    steps: Sequence[dis.Instruction]
    number: int

    @property
    def step(self) -> dis.Instruction:
        return self.steps[self.number]

    def moved(self, by: int) -> _Place:
        return _Place(self.steps, min(max(self.number + by, 0), len(self.steps) - 1))


def codes_in(code: CodeType) -> Iterator[CodeType]:
    """Yield the code of a function, and of the functions and comprehensions inside it."""
    yield code
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from codes_in(each)


def names_in(code: CodeType) -> set[str]:
    """Return the globals and attributes that a function names, also with a literal in `getattr`."""
    names = set(code.co_names) - {"getattr"}
    for number, step in enumerate(steps := steps_of(code) if "getattr" in code.co_names else ()):
        if step.argval == "getattr":
            names.add(_literal_of(_Place(steps, number)) or "getattr")
    return names


def passed_attributes(code: CodeType) -> set[str]:
    """Return the attributes that a function loads but never calls, such as `add` in `submit(Counter.add)`."""
    steps = steps_of(code)
    calls, loads = _starts_of_calls(steps), [step for step in steps if step.opname == "LOAD_ATTR"]
    return {step.argval for step in loads} - {step.argval for step in loads if _start_of(step) in calls}


def _starts_of_calls(steps: Sequence[dis.Instruction]) -> dict[object, dis.Instruction]:
    """Return the first call that begins at each place in the source, which is where its function begins."""
    return {_start_of(step): step for step in reversed(steps) if step.opname.startswith("CALL")}


def _start_of(step: dis.Instruction) -> tuple[int | None, int | None] | None:
    return None if step.positions is None else (step.positions.lineno, step.positions.col_offset)


def attributes_of(code: CodeType, variable: str) -> set[str]:
    """Return the attributes that a function loads directly from a local or global variable."""
    return set(_attributes(code, ["LOAD_ATTR"], variable))


def assigned_attributes_of(code: CodeType, variable: str) -> list[str]:
    """Return the attributes of a variable that a function assigns or deletes."""
    return _attributes(code, _ASSIGNMENTS, variable)


def _attributes(code: CodeType, opnames: Container[str], variable: str) -> list[str]:
    pairs = pairwise(steps_of(code))
    return [step.argval for owner, step in pairs if step.opname in opnames and owner.argval == variable]


def assignments_in(code: CodeType) -> Iterator[tuple[set[str], list[str]]]:
    """Split a function after each assignment to attributes, and yield each piece's names and attributes."""
    steps, start = steps_of(code), 0
    for end, step in enumerate(steps, 1):
        has_more_targets = any(each.opname == "STORE_ATTR" for each in steps[end + 1 : end + 2])
        if end == len(steps) or (step.opname == "STORE_ATTR" and not has_more_targets):
            piece, start = steps[start:end], end
            names = {name for each in piece for name in _names_of(each)}
            yield names, [each.argval for each in piece if each.opname in ("LOAD_ATTR", "STORE_ATTR")]


def _names_of(step: dis.Instruction) -> list[str]:
    if isinstance(step.argval, CodeType):  # a comprehension or a lambda
        return [name for code in codes_in(step.argval) for name in code.co_names]
    return [step.argval] if type(step.argval) is str and step.opname not in _CONSTANTS else []


class Condition(NamedTuple):
    """What has to hold for a statement to run."""

    kind: Literal["false", "none", "absent", "other"]
    """That the subject is false, is None, or is a key that a dictionary lacks; or anything else."""
    subject: str = ""
    """An attribute or a literal key, or "" for a local variable."""


class Store(NamedTuple):
    """A statement that keeps a value."""

    targets: set[str]
    """Attributes, literal keys, and `RESULT`."""
    lines: set[int]
    """The lines that compute the value, also by way of local variables."""
    conditions: set[Condition]
    """What decides whether those lines run."""


def stores_in(code: CodeType) -> Iterator[Store]:
    """Yield what each statement of a function keeps."""
    variables: dict[str, Store] = {}
    steps, pieces = steps_of(code), [*_statements_in(code)]
    for number, piece in enumerate(pieces):
        store = Store(_targets_of(piece), {line for each in piece if (line := _line_of(each))}, set())
        for earlier in pieces[: number + 1]:
            for at, test in enumerate(earlier):
                if _is_condition(test) and (earlier is piece or _decides(test, piece[0], steps)):
                    store.conditions.update(_conditions_of(earlier[:at], test, piece))
        for step in piece:
            if step.opname.startswith(("LOAD_FAST", "LOAD_DEREF")) and step.argval in variables:
                store.lines.update(variables[step.argval].lines)
                store.conditions.update(variables[step.argval].conditions)
        if piece[-1].opname in ("STORE_FAST", "STORE_DEREF"):
            variables[piece[-1].argval] = store
        yield store


def _conditions_of(
    before: list[dis.Instruction], test: dis.Instruction, piece: list[dis.Instruction]
) -> Iterator[Condition]:
    """Yield what a test, which follows some instructions, demands for the calls in a statement to run."""
    *operand, last = (each for each in before if each.opname != "COPY")
    names = {name for each in operand for name in _names_of(each)}
    keys = _labels_in(each for each in operand if each.opname in _CONSTANTS)
    is_unset = _falls_through(before[-1], test, piece) == test.opname.endswith(("IF_TRUE", "IF_NOT_NONE"))
    if last.opname == "CONTAINS_OP" and last.arg:  # `not in`
        is_unset = not is_unset
    if names >= {"isinstance", "dict"} and not is_unset:
        return  # A validator asks that of the arguments of a call.
    if is_unset and last.opname.startswith(("LOAD_ATTR", "LOAD_FAST")):
        subject = last.argval if last.opname == "LOAD_ATTR" else ""
        yield Condition("none" if test.opname.endswith("NONE") else "false", subject)
    elif is_unset and keys and last.opname == ("CALL" if "get" in names else "CONTAINS_OP"):
        yield from (Condition("absent", each) for each in keys)
    else:
        yield Condition("other")


def _falls_through(previous: dis.Instruction, test: dis.Instruction, piece: list[dis.Instruction]) -> bool:
    """Whether the calls in a statement run if a test does not jump."""
    if previous.opname == "COPY" and test.offset > piece[0].offset:  # `and` or `or`
        return True
    calls = [each for each in piece if each.offset > test.offset and each.opname.startswith("CALL")]
    return bool((calls or piece)[0].offset < test.argval)


def _statements_in(code: CodeType) -> Iterator[list[dis.Instruction]]:
    """Split a function into simple statements and tests. Those on one line stay together."""
    steps, start = steps_of(code), 0
    for end, step in enumerate(steps, 1):
        ends_line = end == len(steps) or _line_of(steps[end]) != _line_of(step)
        if ends_line and step.opname.startswith(_STATEMENT_ENDS):
            yield steps[start:end]
            start = end


def _targets_of(piece: list[dis.Instruction]) -> set[str]:
    targets = {step.argval for step in piece if step.opname == "STORE_ATTR"}
    if any(a.opname not in _CONSTANTS and b.opname == "RETURN_VALUE" for a, b in pairwise(piece)):
        targets.add(RESULT)
    sets_key = any(step.opname == "STORE_SUBSCR" or _SETTERS.intersection(_names_of(step)) for step in piece)
    if sets_key or RESULT in targets:  # as in `data["id"] = …` and `return data | {"id": …}`
        targets |= _labels_in(step for step in piece if step.opname in _CONSTANTS)
    return targets


def _labels_in(steps: Iterable[dis.Instruction]) -> set[str]:
    """Return the attributes and literal strings that some instructions load."""
    loads = (step for step in steps if step.opname in ("LOAD_ATTR", *_CONSTANTS))
    return {step.argval for step in loads if type(step.argval) is str}


def _decides(test: dis.Instruction, later: dis.Instruction, steps: Sequence[dis.Instruction]) -> bool:
    """Whether a function may get past a later instruction because of a test, other than by raising."""
    branch = [step for step in steps if test.offset < step.offset < test.argval]
    jumps = [test, *(step for step in branch if step.opname == "JUMP_FORWARD")]
    leaves = any(step.opname in ("RETURN_VALUE", "JUMP_BACKWARD") for step in branch)
    return leaves or any(step.argval > later.offset for step in jumps)


def called_as(function: FunctionType) -> str:
    """Return the name by which code calls a function. For a constructor, that is the name of its class."""
    path = function.__qualname__.split(".")
    return path[-2] if path[-1] in CONSTRUCTORS and len(path) > 1 else path[-1]


class Reference(NamedTuple):
    """A full name that a function uses, such as `datetime.datetime.now`."""

    path: str
    line: int | None
    is_called: bool
    takes_first: bool
    """Whether the value is the argument of `next(iter(…))`."""
    arguments: int | None
    """How many the call has. None if it has `*` or `**`, or if there is no call."""


def references_in(
    function: FunctionType, path_of: Callable[[Any], str], parameters: Mapping[str, str]
) -> Iterator[Reference]:
    """Yield the full names that a function uses.

    Args:
        path_of: Returns the full name of a variable's value, or "".
        parameters: The full names of those parameters whose values are known.
    """
    variables = dict(parameters)
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # It is not assigned yet.
            variables[name] = path_of(cell.cell_contents)
    for code in codes_in(function.__code__):
        path, module, start, steps = "", "", 0, steps_of(code)
        calls = _starts_of_calls(steps)
        for number, step in enumerate(steps):
            if path and step.opname == "LOAD_ATTR":
                path += f".{step.argval}"
                continue
            if step.opname in ("STORE_FAST", "STORE_DEREF"):
                variables[step.argval] = path  # which is empty, except after an import or for an alias
            elif path:
                takes_first = step.opname == "CALL" and _follows_next_of_iter(_Place(steps, start))
                call = calls.get(_start_of(steps[number - 1]))
                arguments = call.arg if call is not None and call.opname in ("CALL", "CALL_KW") else None
                yield Reference(path, _line_of(steps[start]), call is not None, takes_first, arguments)
            path, start = "", number
            if step.opname == "LOAD_GLOBAL":
                path = path_of(function.__globals__.get(step.argval))
            elif step.opname.startswith(("LOAD_FAST", "LOAD_DEREF")):
                path = variables.get(step.argval, "")
            elif step.opname == "IMPORT_NAME":
                path = module = step.argval
            elif step.opname == "IMPORT_FROM":
                path = f"{module}.{step.argval}"


def fallback_lines(function: FunctionType) -> set[int]:
    """Return each line that tests a parameter with the default None, as in `at or now()`, and the next."""
    parameters = signature_of(function).parameters.values()
    optional, steps = {each.name for each in parameters if each.default is None}, steps_of(function.__code__)
    loads = (step for step in steps if step.opname.startswith("LOAD_FAST") and step.argval in optional)
    tests = {*map(_line_of, loads)} & {_line_of(step) for step in steps if "_IF_" in step.opname}
    return {each for line in tests if line is not None for each in (line, line + 1)}


def _follows_next_of_iter(place: _Place) -> bool:
    earlier = [(each.opname, each.argval) for each in (place.moved(-2).step, place.moved(-1).step)]
    return earlier == [("LOAD_GLOBAL", "next"), ("LOAD_GLOBAL", "iter")]


def classes_called_in(
    code: CodeType, scope: dict[str, Any]
) -> Iterator[tuple[Any, int, tuple[str, ...], int | None]]:
    """Yield each global class that a function calls, with its positional count, its keywords and the line."""
    for number, step in enumerate(steps := steps_of(code)):
        cls = scope.get(step.argval) if step.opname == "LOAD_GLOBAL" else None
        if issubclass(type(cls), type) and (call := _call_of(steps[number:])) is not None:
            keywords = _keywords_of(call, steps)
            yield cls, (call.arg or 0) - len(keywords), keywords, _line_of(step)


def _call_of(steps: list[dis.Instruction]) -> dis.Instruction | None:
    """Return the instruction that calls what the first one loads, without `*` or `**`."""
    for step in steps[1:]:
        if _start_of(step) == _start_of(steps[0]) and step.opname.startswith(("CALL", "LOAD_ATTR")):
            return step if step.opname in ("CALL", "CALL_KW") else None
    return None


def _keywords_of(call: dis.Instruction, steps: list[dis.Instruction]) -> tuple[str, ...]:
    """Return the names of a call's keyword arguments, which are in the instruction before the call."""
    return tuple(steps[steps.index(call) - 1].argval) if call.opname == "CALL_KW" else ()


def _line_of(step: dis.Instruction) -> int | None:
    return step.positions.lineno if step.positions else None


def is_at_raise(entry: TracebackType) -> bool:
    """Whether an entry of a traceback points at a `raise` statement."""
    return dis.opname[entry.tb_frame.f_code.co_code[entry.tb_lasti]] == "RAISE_VARARGS"


def _literal_of(function: _Place) -> str | None:
    """Return the second argument of a call such as `getattr(self.owner, "name", None)`."""
    place = function.moved(2)
    while place.step.opname == "LOAD_ATTR":
        place = place.moved(1)
    is_text = place.step.opname in _CONSTANTS and type(place.step.argval) is str
    return place.step.argval if is_text and _consumer(place)[0].step.opname == "CALL" else None


class Uses:
    """What some functions do, by name.

    Args:
        own_constructors: Those constructors that set up the state machine itself, and not a new object.

    Attributes:
        assigned: The attributes that are assigned or deleted.
        assigned_globals: The same for globals.
        identical: The names whose values may be compared with `is`.
        compares_identity: Whether `is` also compares values that have no such name.
    """

    def __init__(self, functions: Iterable[FunctionType], own_constructors: Sequence[Any] = ()) -> None:
        self.assigned: set[str] = set()
        self.assigned_globals: set[str] = set()
        self.identical: set[str] = set()
        self.compares_identity = False
        self._loads: dict[str, list[_Place]] = {}
        for function in functions:
            builds = function.__name__ in CONSTRUCTORS and function not in own_constructors
            for code in codes_in(function.__code__):
                self._read(steps_of(code), builds, function.__globals__)

    def _read(self, steps: Sequence[dis.Instruction], builds: bool, scope: dict[str, Any]) -> None:
        for number, step in enumerate(steps):
            if step.opname in _LOADS:
                self._loads.setdefault(step.argval, []).append(_Place(steps, number))
            elif step.opname in _ASSIGNMENTS and not builds:
                self.assigned.add(step.argval)
            elif step.opname in ("STORE_GLOBAL", "DELETE_GLOBAL"):
                self.assigned_globals.add(step.argval)
            elif step.opname == "IS_OP" and not _has_unique_operand(_Place(steps, number), scope):
                operands = steps[max(number - 4, 0) : number]
                self.identical.update(each.argval for each in operands if each.opname in _LOADS)
                self.compares_identity |= operands[-1].opname not in _LOADS

    def mentions(self, names: Iterable[str]) -> bool:
        return not self._loads.keys().isdisjoint(names)

    def applies_to_self(self, names: Iterable[str]) -> bool:
        """Whether one of the names is used as in `vars(self)` or `self.__dict__`."""
        return any(_is_applied_to_self(load) for name in names for load in self._loads.get(name, ()))

    def only_reads(self, name: str, value: Any) -> bool:
        """Whether no use of a name can change the value that it has now, or pass it on."""
        return all(_is_read(place, [value]) for place in self._loads.get(name, ()))

    def only_reads_results(self, name: str, results: list[Any]) -> bool:
        """Like `only_reads`, for what the function of this name returns."""
        calls = [_end_of_call(place) for place in self._loads.get(name, ())]
        return bool(calls) and all(call is not None and _is_read(call, results) for call in calls)

    def calls(self, name: str, method: str) -> bool:
        """Whether a method of a value is plainly used, as in `self.free.pop()`."""
        steps = (place.moved(1).step for place in self._loads.get(name, ()))
        return any(step.opname == "LOAD_ATTR" and step.argval == method for step in steps)

    def only_resets(self, name: str) -> bool:
        """Whether the functions do nothing with an attribute but assign it, or call its `clear`."""
        steps = (place.moved(1).step for place in self._loads.get(name, ()))
        return all(step.opname == "LOAD_ATTR" and step.argval == "clear" for step in steps)

    def consults(self, name: str) -> bool:
        """Whether the functions may depend on what a value holds, unlike in `self.bus.publish(event)`."""
        return not all(map(_is_discarded, self._loads.get(name, ())))


def _is_applied_to_self(load: _Place) -> bool:
    if load.step.opname == "LOAD_ATTR" and load.moved(-1).step.argval == "self":
        return True
    return load.moved(1).step.argval == "self" and load.moved(2).step.opname != "LOAD_ATTR"


def _has_unique_operand(test: _Place, scope: dict[str, Any]) -> bool:
    """Whether `is` compares with None, a class or an enum member, of which a snapshot makes no copy."""
    right = test.moved(-1)
    is_variable = right.step.opname.startswith("LOAD_FAST")
    return _is_unique(test.moved(-2) if is_variable else right, scope)


def _is_unique(operand: _Place, scope: dict[str, Any]) -> bool:
    if operand.step.opname in _CONSTANTS or operand.step.argval == "__class__":
        return True
    if operand.step.opname == "CALL":
        earlier = (_Place(operand.steps, number) for number in range(operand.number))
        loads = (each for each in earlier if (each.step.opname, each.step.argval) == ("LOAD_GLOBAL", "type"))
        return any((call := _end_of_call(each)) and call.number == operand.number for each in loads)
    return issubclass(type(_global_value(operand, scope)), type | enum.Enum)


def _global_value(load: _Place, scope: dict[str, Any]) -> Any:
    """Return the value of an expression such as `Kind.OPEN` or `kinds.Kind`, or None."""
    name = load.step.argval
    if load.step.opname == "LOAD_GLOBAL":
        return scope.get(name, vars(builtins).get(name))
    owner = _global_value(load.moved(-1), scope) if load.step.opname == "LOAD_ATTR" else None
    if issubclass(type(owner), enum.EnumType):
        return owner.__members__.get(name)  # type: ignore[union-attr]
    return vars(owner).get(name) if issubclass(type(owner), type | ModuleType) else None


def _effect(step: dis.Instruction) -> int:
    return dis.stack_effect(step.opcode, step.arg, jump=False)


def _pushed(load: dis.Instruction) -> int:
    """Return how many slots of the stack a load fills: a function that is about to be called may take two."""
    return _effect(load) + (load.opname == "LOAD_ATTR")


def _is_branch(step: dis.Instruction) -> bool:
    return "JUMP" in step.opname or step.opname in ("FOR_ITER", "COPY", "SWAP")


def _is_condition(step: dis.Instruction) -> bool:
    """Whether an instruction tests a value, and then discards it."""
    return step.opname.startswith("POP_JUMP")


def _consumer(place: _Place) -> tuple[_Place, int]:
    """Return the instruction that takes the result of another, and how many operands lie above that result.

    The search also ends at an instruction that it cannot follow.
    """
    above = 0
    while True:
        place = place.moved(1)
        step = place.step
        pushes = step.opname.startswith(("LOAD_", "PUSH_NULL")) and step.opname != "LOAD_ATTR"
        is_last = place.number == len(place.steps) - 1
        if is_last or (not pushes and (not above or above + _effect(step) <= 0 or _is_branch(step))):
            return place, above
        above += _effect(step)


def _end_of_call(load: _Place) -> _Place | None:
    """Return the instruction that calls a loaded function, if there plainly is one."""
    depth, place = _pushed(load.step), load
    while place.number + 1 < len(place.steps) and not _is_branch(place.step):
        place = place.moved(1)
        depth += _effect(place.step)
        if depth <= 1 and place.step.opname == "CALL":
            return place if depth == 1 else None
    return None


def _is_read(source: _Place, values: list[Any], variables: frozenset[str] = frozenset()) -> bool:
    """Whether the result of an instruction, which is one of these values, is only read.

    Args:
        variables: The local variables through which the value has been followed.
    """
    if not (values := [each for each in values if not is_fixed(each)]):
        return True
    place, above = _consumer(source)
    step = place.step
    if step.opname in _TESTS or (not above and _is_condition(step)):
        return True
    if step.opname == "STORE_FAST" and not above:
        return step.argval not in variables and all(
            _is_read(load, values, variables | {step.argval}) for load in _loads_of_variable(place)
        )
    if all(type(each) in _CONTAINERS for each in values):
        items = [item for each in values for item in items_of(each)]
        if above == 1 and _is_subscript(place):
            return _is_read(place, items, variables)
        return _copies_items(source, place, above) and all(map(is_fixed, items))
    return step.opname == "LOAD_ATTR" and _is_field_read(place, values, variables)


def _loads_of_variable(store: _Place) -> Iterator[_Place]:
    """Yield the instructions that may load what another has stored in a local variable."""
    for number, step in enumerate(store.steps):
        is_load = step.opname.startswith("LOAD_FAST") and step.argval == store.step.argval
        if is_load or (step.opname == "LOAD_GLOBAL" and step.argval == "locals"):
            yield _Place(store.steps, number)


def _is_field_read(load: _Place, owners: list[Any], variables: frozenset[str]) -> bool:
    """Whether an instruction loads a field, as opposed to a method, whose value is then only read."""
    name = load.step.argval
    if not all(layout(type(each)).kind is OBJECT and name in attributes(each) for each in owners):
        return False
    return _is_read(load, [attributes(each)[name] for each in owners], variables)


def _is_subscript(place: _Place) -> bool:
    step, before = place.step, place.moved(-1).step
    is_slice = before.opname == "BUILD_SLICE" or isinstance(before.argval, slice)
    return step.argrepr == "[]" and not is_slice


def _copies_items(source: _Place, place: _Place, above: int) -> bool:
    """Whether an instruction leaves a container as it is, and passes on only its items."""
    step = place.step
    if step.opname == "LOAD_ATTR":
        return step.argval in _READING_METHODS
    if step.opname == "CALL" and step.arg == 1 and not above:  # as in `len(self.prices)`
        start = source.moved(-1) if source.step.opname == "LOAD_ATTR" else source
        is_plain, function = start.step.opname.startswith(("LOAD_FAST", "LOAD_DEREF")), start.moved(-1).step
        return is_plain and function.opname == "LOAD_GLOBAL" and function.argval in _READING_FUNCTIONS
    return step.opname in ("GET_ITER", "BINARY_SLICE") or step.argrepr == "[]" or _feeds_comprehension(source)


def _feeds_comprehension(source: _Place) -> bool:
    """Whether a comprehension or a generator iterates over a result. No `GET_ITER` follows it directly."""
    following = source.moved(1).step
    if following.opname == "LOAD_FAST_AND_CLEAR":
        return True
    start = source
    while start.step.opname == "LOAD_ATTR":
        start = start.moved(-1)
    is_argument = following.opname == "CALL" and not following.arg
    return is_argument and start.moved(-1).step.opname in ("MAKE_FUNCTION", "SET_FUNCTION_ATTRIBUTE")


def _keeps_operand(place: _Place) -> bool:
    """Whether an instruction uses a value, although its effect on the stack does not show that."""
    if place.step.opname == "COPY":  # as in `self.memo.get(key) or compute(key)`
        return _is_condition(place.moved(1).step)
    is_passed_on = place.step.opname in ("GET_ITER", "RETURN_VALUE", "YIELD_VALUE")
    return is_passed_on or _feeds_comprehension(place.moved(-1))


def _is_discarded(load: _Place) -> bool:
    """Whether a value is only tested for its presence, or begins a statement that keeps no result."""
    if _is_condition(load.moved(1).step):
        return True
    depth, resume = _pushed(load.step), 0
    for number in range(load.number + 1, len(load.steps)):
        step = load.steps[number]
        if step.offset < resume:
            continue
        if step.opname == "JUMP_FORWARD":  # over the other half of a conditional expression
            resume = step.argval
        elif depth == 1 and _keeps_operand(_Place(load.steps, number)):
            return False
        if (depth := depth + _effect(step)) <= 0:
            if step.opname in ("STORE_ATTR", "STORE_SUBSCR"):  # it is the target, and not the value
                return depth == -1 or (depth == 0 and load.steps[number - 1].opname == "SWAP")
            return step.opname == "POP_TOP"
    return False
