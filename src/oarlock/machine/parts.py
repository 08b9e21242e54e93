"""`Parts`: a state machine composed of other state machines, each with its own snapshot."""

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import lru_cache
from types import CodeType, FunctionType, MethodType
from typing import Any, cast

from oarlock.errors import UsageError
from oarlock.machine.annotations import annotated_names
from oarlock.machine.declare import StateMachine, check_method, kind_of
from oarlock.machine.direct_calls import original_function
from oarlock.machine.encoding.former_names import by_former_names, current_name
from oarlock.machine.encoding.records import style_of
from oarlock.machine.values.generics import GenericMachine
from oarlock.machine.versions import declared_by

_CONSTRUCTORS = ("__init__", "__post_init__", "__setstate__", "restore")
"""The methods that build a state, and so may assign its parts."""
_KEEP_THE_PART = "let that method change the part itself, as with `clear`"


class Parts(StateMachine):
    """Base class of state machines that consist of nested state machines, which are called parts.

    ::

        class Shop(Parts):
            def __init__(self) -> None:
                self.stock = Dict[str, int]()
                self.orders = Queue[str]()

            @oarlock.command
            def order(self, item: str) -> None:
                if not self.stock.get(item):
                    raise LookupError(f"no {item} left")
                self.orders.put(item)  # first, because it may raise `Full`, which undoes nothing
                self.stock[item] -= 1

    All state must be kept in the parts, which need no annotations. A part is a battery, or any state machine
    that annotates its attributes or has the methods `snapshot` and `restore`. A plain
    `StateMachine` can have annotated parts instead, and other attributes beside them.
    """

    def __setattr__(self, name: str, value: Any) -> None:
        label = f"{type(self).__name__}.{name}"
        if name in vars(self):
            raise UsageError(f"{label} cannot be replaced: change the part itself")
        if not (name.startswith("__") or has_snapshot_methods(value) or is_annotated(value)):
            kind = type(value).__name__
            way_out = f"derive {type(self).__name__} from oarlock.StateMachine, and annotate its attributes"
            if isinstance(value, StateMachine):
                way_out = f"annotate the attributes of {kind}, or give it both `snapshot` and `restore`"
            raise UsageError(f"{label} cannot be of type {kind}, because a snapshot would omit it: {way_out}")
        super().__setattr__(name, value)

    def snapshot(self) -> dict[str, Any]:
        return {name: part.snapshot() for name, part in parts_of(self).items()}

    def restore(self, state: dict[str, Any]) -> None:
        for name, part in parts_of(self).items():
            if name in state:  # otherwise, a version without this part wrote the snapshot
                part.restore(state[name])


def has_snapshot_methods(value: object) -> bool:
    """Whether a value is a state machine with the methods `snapshot` and `restore`."""
    return issubclass(type(value), StateMachine) and hasattr(value, "snapshot") and hasattr(value, "restore")


def is_annotated(value: object) -> bool:
    """Whether a value is a state machine whose snapshots have to be derived from annotations."""
    cls: Any = type(value)
    if issubclass(cls, Parts):
        is_plain = cls.snapshot is Parts.snapshot and cls.restore is Parts.restore
        return is_plain and any(map(is_annotated, vars(value).values()))
    return _is_annotated_class(cls) if StateMachine in cls.__mro__ else False


@lru_cache(maxsize=4096)
def _is_annotated_class(cls: Any) -> bool:
    methods = [getattr(cls, name) for name in ("snapshot", "restore") if hasattr(cls, name)]
    return all(map(kind_of, methods)) and bool(annotated_names(cls))  # A query may have either name.


def annotated_parts(machine: object) -> dict[str, Any]:
    """Return the parts that are annotated classes, by attribute name.

    A dataclass is stored as a record instead. An attribute that a method replaces is no part, because
    commands and handles would go on using the first object.
    """
    cls, own = type(machine), getattr(machine, "__dict__", {})
    found = {name: each for name, each in own.items() if is_annotated(each)}
    if not found or issubclass(cls, Parts):
        return found
    names = annotated_names(cls) - declared_by(cls).caches if is_annotated(machine) else set()
    names -= replaced_attributes(cls).keys()
    return {name: each for name, each in found.items() if name in names and style_of(type(each)) is None}


@lru_cache(maxsize=4096)
def _replaced_attributes(cls: Any) -> Mapping[str, str]:
    # A client starts sooner without the analysis.
    from oarlock.machine.analysis.uses import assigned_attributes_of, attributes_of

    found: dict[str, str] = {}
    for name in dir(cls):
        method = original_function(inspect.getattr_static(cls, name, None))
        if type(method) is FunctionType and name not in _CONSTRUCTORS:
            functions = [method]
            if "__init__" in _attributes_of_self(method, attributes_of):
                functions += [vars(base).get("__init__", method) for base in cls.__mro__]
            for each in functions:
                found |= dict.fromkeys(_attributes_of_self(each, assigned_attributes_of), name)
    return found


replaced_attributes: Callable[[Any], Mapping[str, str]] = _replaced_attributes
"""Returns the attributes that a class visibly assigns after its construction, each with such a method."""


def _attributes_of_self(method: Any, find: Callable[[CodeType, str], Iterable[str]]) -> Iterable[str]:
    code = getattr(inspect.unwrap(method), "__code__", None)
    return find(code, code.co_varnames[0]) if code is not None and code.co_argcount else ()


def parts_of(machine: object) -> dict[str, Any]:
    """Return the nested state machines (parts) of a state machine, by the names that they are stored under.

    For a subclass of `Parts`, the result includes every attribute that is a state machine. For other classes,
    it includes only the built-in data structures (`oarlock.batteries`) and the `annotated_parts`.
    """
    own = getattr(machine, "__dict__", {})
    if not isinstance(machine, Parts):  # `isinstance` would wake an attribute that is a lazy proxy.
        own = {name: each for name, each in own.items() if issubclass(type(each), GenericMachine)}
        own |= annotated_parts(machine)
    parts = {name: each for name, each in own.items() if isinstance(each, StateMachine)}
    return by_former_names(type(machine), parts)


def parts_by_path(machine: object, *outer: object) -> dict[str, Any]:
    """Return the parts of a state machine and all their parts, by paths such as "branch.stock".

    Args:
        outer: The state machines that contain this one. References back to them are not followed.
    """
    outer = (*outer, machine)
    parts = {
        name: part for name, part in parts_of(machine).items() if all(part is not each for each in outer)
    }
    for name, part in list(parts.items()):
        parts |= {f"{name}.{path}": each for path, each in parts_by_path(part, *outer).items()}
    return parts


def by_prefix(machine: object) -> dict[str, Any]:
    """Return a state machine and all its parts, by the prefix of their commands: "", "stock." and so on."""
    return {"": machine} | {f"{path}.": part for path, part in parts_by_path(machine).items()}


class OriginalParts:
    """Remembers the parts to which the commands of a state machine are bound."""

    def __init__(self, machine: object) -> None:
        self._machine = machine
        self._places = [
            (f"{prefix}{name}.", owner, current_name(type(owner), name), part)
            for prefix, owner in by_prefix(machine).items()
            for name, part in parts_of(owner).items()
        ]

    def replaced(self) -> list[str]:
        """Return the prefixes of the parts whose attributes now hold other objects."""
        return [prefix for prefix, owner, name, part in self._places if vars(owner).get(name) is not part]

    def replaced_part_of(self, command: str) -> str:
        """Return the path of the replaced part to which a command belongs, or ""."""
        for prefix, owner, name, part in self._places if "." in command else ():
            if vars(owner).get(name) is not part and command.startswith(prefix):
                return prefix[:-1]
        return ""

    def check(self, command: str) -> None:
        """Raise `UsageError` if a command would change a part that no longer belongs to the state."""
        if path := self.replaced_part_of(command):
            raise UsageError(
                f"{command} was not run, because a method has replaced the part {path}, so its changes would "
                f"be lost: {_KEEP_THE_PART}"
            )

    def current_method(self, command: str, method: Callable[..., Any]) -> Callable[..., Any]:
        """Bind a command's method to the object that its part's attribute holds now. Raises `UsageError`."""
        if not self.replaced_part_of(command):
            return method
        bound, part = cast(MethodType, method), parts_by_path(self._machine).get(command.rpartition(".")[0])
        if type(part) is not type(bound.__self__):
            self.check(command)
        return MethodType(bound.__func__, part)


def name_of_part(machine: object, part: StateMachine) -> str:
    """Return the path of a part, such as "stock" or "branch.stock".

    Raises `UsageError` if `part` is not nested in `machine`.
    """
    parts = parts_by_path(machine)
    for name, each in parts.items():
        if each is part:
            return name
    known = f"which has {', '.join(parts)}" if parts else "which has none"
    raise UsageError(
        f"this {type(part).__name__} is not a part of the {type(machine).__name__} that the replica runs, "
        f"{known}: pass an attribute of that object, which is `machine` of the replica or client"
    )


def locate(machine: Any, prefix: str, method: Callable[..., Any]) -> tuple[Any, str, Callable[..., Any]]:
    """Return the state machine, the prefix and the function that a caller means. Raises `UsageError`.

    A bound method, such as `shop.stock.add`, addresses its object: `machine`, or one of its parts.
    """
    if isinstance(method, MethodType) and isinstance(part := method.__self__, StateMachine):
        if part is not machine:
            machine, prefix = part, f"{prefix}{name_of_part(machine, part)}."
        method = getattr(type(part), method.__name__, method)
    check_method(machine, method)
    return machine, prefix, method


@contextmanager
def keeping_parts(machine: object) -> Iterator[None]:
    """Let the parts keep their identity if `restore` replaces them: commands and handles refer to them."""
    before = by_prefix(machine)
    yield
    for owner_prefix, owner in before.items():
        for name, new in parts_of(owner).items():
            old = before.get(f"{owner_prefix}{name}.")
            if old is not new and type(old) is type(new) and all(new is not each for each in before.values()):
                vars(new).update({key: each for key, each in vars(old).items() if key == "__orig_class__"})
                object.__setattr__(old, "__dict__", vars(new))
                vars(owner)[current_name(type(owner), name)] = old
