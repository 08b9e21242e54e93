"""`TypeReference`: names a state machine's class, so that another process can import and instantiate it.

Only names are transmitted, never code or objects. If the class is defined in `__main__`, the other process
imports the program under another name, as `multiprocessing` does, so the code below
``if __name__ == "__main__"`` does not run.
"""

import importlib
import os
import sys
import types
import typing
from importlib.machinery import SourceFileLoader
from importlib.util import find_spec, module_from_spec, spec_from_loader
from typing import Any

import msgspec

from oarlock.errors import UsageError
from oarlock.machine import Machine, StateMachine
from oarlock.machine.annotations import signature_of
from oarlock.machine.encoding.atoms import ATOMS

_MAIN, _MAIN_ELSEWHERE = "__main__", "__mp_main__"
"""The name of the main module, and its name in processes that import it."""
in_member = False
"""Whether this process was started to run a member with ``shared=True``, and so imports the program."""


class TypeReference(msgspec.Struct, frozen=True):
    """A type: its module, its name in this module, and its type arguments, as in `list[int]`."""

    module: str
    name: str
    arguments: tuple[TypeReference | str | int | bool | None, ...] | None = None

    def __str__(self) -> str:
        inner = "" if self.arguments is None else f"[{', '.join(map(str, self.arguments))}]"
        return f"{self.name}{inner}"

    @classmethod
    def of(cls, machine: StateMachine | Machine) -> TypeReference:
        """Return a reference to the class of a state machine, which must be in its initial state.

        Raises:
            UsageError: Another process could not import the class, or would build a different machine.
        """
        kind = getattr(machine, "__orig_class__", type(machine))
        name = type(machine).__qualname__
        try:
            blueprint: TypeReference = _describe(kind)
            obstacle = "" if blueprint.find() == kind else "its name refers to another class"
        except (AttributeError, ImportError, TypeError) as error:
            obstacle = str(error)
        if obstacle:
            raise UsageError(
                f"a shared Replica cannot import {name} in the member's process ({obstacle}): define the "
                "class at the top level of a module that can be imported, and do the same for its type "
                "arguments"
            )
        if blueprint.needs_main and Program.current().main == "":
            raise UsageError(
                f"a shared Replica cannot import {name}, because it was defined interactively: save it in a "
                "file"
            )
        try:
            if not isinstance(machine, StateMachine):  # its constructor would open the member's files
                signature_of(kind).bind()
                return blueprint
            initial = kind()
        except Exception as error:
            raise UsageError(
                f"a shared Replica builds the state machine in another process, but {name}() without "
                f"arguments fails: {type(error).__name__}: {error}: give the parameters defaults, or "
                "derive a class that passes them"
            ) from error
        if _differs(machine, initial, set()):
            raise UsageError(
                f"a shared Replica builds the state machine in another process, where {name}() would have "
                "another state than this object: set the state with commands, or derive a class whose "
                "__init__ needs no arguments"
            )
        return blueprint

    @property
    def needs_main(self) -> bool:
        """Whether the class, or one of its type arguments, is defined in `__main__`."""
        inner = self.arguments or ()
        return self.module == _MAIN or any(
            isinstance(each, TypeReference) and each.needs_main for each in inner
        )

    def find(self) -> Any:
        """Import the type. Raises `ImportError`, `AttributeError` or `TypeError`."""
        found: Any = _main() if self.module == _MAIN else importlib.import_module(self.module)
        for part in self.name.split("."):
            found = getattr(found, part)
        if self.arguments is None:
            return found
        return found[
            tuple(each.find() if isinstance(each, TypeReference) else each for each in self.arguments)
        ]


class Program(msgspec.Struct, frozen=True):
    """The command-line arguments and the main module of a worker's program, for the member's process."""

    arguments: tuple[str, ...]
    main: str
    """The name of the main module, or its file, or "" if there is neither."""
    is_file: bool

    @classmethod
    def current(cls) -> Program:
        """Describe the program that this process runs."""
        main = _main()
        spec = getattr(main, "__spec__", None)
        file = getattr(main, "__file__", None)
        name = spec.name if spec is not None else os.path.abspath(file) if file else ""
        return cls(tuple(map(str, sys.argv)), name, spec is None)

    def import_main(self) -> None:
        """Run the program's main module as an import, and let this process find it as `__main__`."""
        spec: Any
        if self.is_file:
            loader = SourceFileLoader(_MAIN_ELSEWHERE, self.main)
            # The stubs ask for the method `load_module`, which loaders no longer have.
            spec = spec_from_loader(_MAIN_ELSEWHERE, loader)  # type: ignore[arg-type]
        else:
            spec = find_spec(self.main)
        main = module_from_spec(spec)
        main.__name__ = _MAIN_ELSEWHERE
        sys.modules[_MAIN] = sys.modules[_MAIN_ELSEWHERE] = main
        exec(spec.loader.get_code(spec.name), vars(main))


def _main() -> types.ModuleType:
    """Return the main module. The module has another name while a spawned worker imports it."""
    imported = sys.modules.get(_MAIN_ELSEWHERE)
    return imported if imported is not None and imported.__name__ == _MAIN_ELSEWHERE else sys.modules[_MAIN]


def module_of(kind: Any) -> str:
    """Return the module of a class, by a name that is the same in all processes."""
    module: str = kind.__module__
    return _MAIN if module == _MAIN_ELSEWHERE else module


def _describe(kind: Any) -> Any:
    """Describe a type, or return a constant type argument, as in `Literal["red"]`."""
    if kind is type(None) or type(kind) in ATOMS - {float, bytes}:
        return None if kind is type(None) else kind
    if kind is ...:
        return TypeReference("builtins", "Ellipsis")
    origin = typing.get_origin(kind)
    if origin is None:
        return TypeReference(module_of(kind), kind.__qualname__)
    plain = _describe(typing.Union if origin is types.UnionType else origin)
    return TypeReference(plain.module, plain.name, tuple(map(_describe, typing.get_args(kind))))


def _differs(one: Any, other: Any, seen: set[tuple[int, int]]) -> bool:
    """Whether two objects certainly have different contents. Incomparable objects count as equal."""
    if type(one) is not type(other):
        return True
    pair = (id(one), id(other))
    if one is other or pair in seen:
        return False
    seen.add(pair)
    if isinstance(one, dict):
        return one.keys() != other.keys() or any(_differs(one[key], other[key], seen) for key in one)
    if isinstance(one, list | tuple):
        return len(one) != len(other) or any(map(lambda a, b: _differs(a, b, seen), one, other))
    if isinstance(one, type | types.FunctionType):
        return isinstance(one, type)
    if hasattr(one, "__dict__"):
        return _differs(vars(one), vars(other), seen)
    if getattr(type(one), "__eq__") is object.__eq__:  # noqa: B009 - for mypy
        return False
    try:
        return bool(one != other) and bool(one == one)  # a NaN differs from itself
    except Exception:  # such as an array, which compares its items
        return False
