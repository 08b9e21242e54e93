"""`Code`: identifies the code of a state machine, so that a replay knows which commands have changed."""

from __future__ import annotations

import dis
import platform
import sys
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from types import CodeType, FunctionType, ModuleType
from typing import Any
from zlib import crc32

import msgspec

from oarlock.library.source_code import code_of, source_files
from oarlock.machine import MachineAdapter
from oarlock.machine.backends.objects import ObjectBackend
from oarlock.machine.built_in.extensions import BUILT_IN
from oarlock.machine.encoding.graph import LEAF, OBJECT, Checksums, TooLarge, attributes, layout, token
from oarlock.machine.encoding.records import Record, Style, style_of
from oarlock.machine.evolution.nodes import Types
from oarlock.machine.snapshots.contents import describe, file_of, is_known_library, package_of
from oarlock.machine.snapshots.reach import default_factories

_CONSTANT_VALUES_MAX = 10_000
_READS_VERSION = "machine_version"


class Code(msgspec.Struct, frozen=True):
    """The code with which a member runs."""

    python: str
    whole: int
    """Changes with any source file that the state machine uses, with `commands`, and with a setting."""
    sources: int
    """Changes only with the source files, unlike a constant that holds a setting or the process ID."""
    version: int
    commands: dict[str, int]
    """For each command, a checksum of its bytecode and of the functions and constants that it names."""
    parameters: dict[str, Types]
    keeps_anchors: bool = False
    """False for Oarlock 0.3, in which a cache lost its reference to the state when a snapshot was loaded."""
    logic: dict[str, int] = {}
    """Like `commands`, but independent of how records are declared. Empty before Oarlock 0.7."""

    def changed(self, earlier: Code, names: Iterable[str]) -> list[str]:
        """Return those commands that are known to have changed without a declared version."""
        if (self.python, self.version) != (earlier.python, earlier.version):
            return []  # another Python has other bytecode
        return [name for name in names if self.commands.get(name) != earlier.commands.get(name)]

    def edited(self, other: Code) -> list[str]:
        """Return the common commands that have changed in more than the declaration of a record."""
        changed = self.changed(other, [name for name in self.commands if name in other.commands])
        return [name for name in changed if self.logic[name] != other.logic.get(name)]


def identify(adapter: MachineAdapter) -> Code:
    """Describe the code of a state machine that is still in its initial state."""
    served, reach = adapter.backend.machine, _Reach(adapter)
    machines = [served, *adapter.parts]
    commands = _command_checksums(adapter, reach)
    others = [type(each).__init__ for each in machines] + [each for _, each in adapter.commands.upgrades]
    python = f"{platform.python_implementation()} {'.'.join(platform.python_version_tuple()[:2])}"
    if engine := adapter.backend.engine:  # Like another Python, it gives every command another checksum.
        python += f" with {engine}"
        commands = {name: crc32(engine.encode(), each) for name, each in commands.items()}
    whole = (
        sources := code_of(source_files(adapter)),
        commands,
        [reach.checksum(each, None) for each in others],
        adapter.schema_checksum,
        sorted(adapter.commands.declared.skip),
        _settings(adapter),
    )
    parameters = {name: each for name, each in adapter.schema.parameters.items() if name in commands}
    total = crc32(msgspec.msgpack.encode(whole))
    has_file = hasattr(sys.modules.get(type(served).__module__), "__file__")
    named = crc32(f"{sources} {type(served).__qualname__} {adapter.schema_checksum}".encode())
    identity = named if has_file else total
    logic = _command_checksums(adapter, _LogicReach(adapter))
    return Code(
        python, total, identity, adapter.code_version, commands, parameters, keeps_anchors=True, logic=logic
    )


def checksum_of_upgrades(adapter: MachineAdapter) -> int:
    """Return a checksum like those in `Code.logic`, for all upgrades together."""
    return _upgrade_checksum(adapter, _LogicReach(adapter))


def names_in_commands(adapter: MachineAdapter) -> set[str]:
    """Return the names that commands and upgrades use, also in the functions that they call."""
    reach = _LogicReach(adapter)
    _command_checksums(adapter, reach)
    _upgrade_checksum(adapter, reach)
    return reach.names()


def command_bodies(adapter: MachineAdapter) -> dict[str, int]:
    """Return a checksum of each command's code, which no setting and no renamed variable changes.

    A command that asks for the cluster's version is left out, because it knows about its older callers.
    """
    reach, bodies = _BodyReach(adapter), {}
    for name, each in adapter.commands.by_name.items():
        if not name.startswith(BUILT_IN):
            texts = set[str]()
            deque(reach.walk([("", each.method)], None, texts), maxlen=0)
            if _READS_VERSION not in texts:
                bodies[name] = crc32(ascii(sorted(texts)).encode())
    return bodies


def _upgrade_checksum(adapter: MachineAdapter, reach: _Reach) -> int:
    sums = [(version, reach.checksum(each, None)) for version, each in adapter.commands.upgrades]
    return crc32(msgspec.msgpack.encode(sums))


def _command_checksums(adapter: MachineAdapter, reach: _Reach) -> dict[str, int]:
    commands = {
        name: reach.checksum(each.method.__func__, each.method.__self__)  # type: ignore[attr-defined]
        for name, each in adapter.commands.by_name.items()
    }
    if (served := adapter.backend.machine) is not adapter.machine:
        commands["apply"] = reach.checksum(served.apply, None)
    return commands


def _settings(adapter: MachineAdapter) -> list[tuple[str, int]]:
    """Describe the settings that commands read, such as a price list. With others, a replay may differ."""
    backend = adapter.backend
    derived = backend.methods.derived if isinstance(backend, ObjectBackend) and backend.is_derived else None
    return [(name, derived.checksums[name]) for name in derived.inputs] if derived else []


class _Reach:
    """Follows the names in a function to everything of the program's own that they may refer to.

    Members store and exchange the checksums, so what this class finds must not change. `Reach` finds more.
    """

    def __init__(self, adapter: MachineAdapter) -> None:
        given = [cls for each in adapter.commands.by_name.values() for cls in each.spec.classes]
        machines = [adapter.backend.machine, *adapter.parts]
        classes = [*map(type, machines), *adapter.backend.classes(), *given]
        self._packages = {package_of(each.__module__) for each in classes}
        self._surprises = adapter.backend.surprises
        self._classes = [each for each in dict.fromkeys(classes) if self.is_own(each.__module__)]
        self._read: dict[CodeType, tuple[str, list[str]]] = {}

    def is_own(self, module: str) -> bool:
        # compat-data: 0.5. Unlike `Program`, this follows libraries elsewhere. Otherwise, an upgrade would
        # look like a change of the commands that use them, and a replay could be refused.
        is_installed = "site-packages" in file_of(module)
        return not is_known_library(module) and (not is_installed or package_of(module) in self._packages)

    def checksum(self, function: Any, machine: object) -> int:
        texts = set[str]()
        for name, value in self.walk([("", function)], machine, texts):
            with suppress(Exception):
                texts.add(_constant(name, value))
        return crc32(ascii(sorted(texts - {""})).encode())

    def names(self) -> set[str]:
        """Return the names of all functions that were followed so far, and the names in them."""
        return {name for code, (_, names) in self._read.items() for name in (code.co_name, *names)}

    def walk(
        self, left: list[tuple[str, Any]], machine: object, texts: set[str]
    ) -> Iterator[tuple[str, Any]]:
        """Yield the data that some functions may use, by name. Add descriptions of the code to `texts`."""
        names, seen = {"__post_init__", "model_post_init"}, dict[int, Any]()
        scopes: list[Any] = [self._scope(base) for each in self._classes for base in self._bases(each)]
        scopes.append({name: each for name, each in attributes(machine).items() if _is_leaf(each)})
        looked_up = set[tuple[int, str]]()
        while left:
            name, value = left.pop()
            try:
                value = _unwrapped(value)
                if not issubclass(type(value), FunctionType | type | ModuleType):
                    yield name, value
                elif seen.setdefault(id(value), marker := [value]) is marker:
                    left += self._follow(value, texts, names, scopes)
            except Exception as error:  # For example, a lazy import fails.
                self._surprises[f"code of {name}"] = (
                    f"the code of {name or 'a method'} could not be checked ({describe(error)}), so a replay "
                    "notices a change to that code only if the results or the state differ"
                )
            if not left:
                new = {(place, each) for place, scope in enumerate(scopes) for each in names if each in scope}
                left = [(each, scopes[place][each]) for place, each in new - looked_up]
                looked_up = new

    def _bases(self, cls: type) -> list[type]:
        return [base for base in cls.__mro__ if self.is_own(base.__module__)]

    def _scope(self, cls: type) -> Mapping[str, Any]:
        return vars(cls)

    def _constructors(self, cls: type) -> Iterator[Any]:
        """Yield the code that runs when a class is called."""
        if not hasattr(cls, "__dataclass_fields__"):  # whose `__init__` changes with every new field
            yield self._scope(cls).get("__init__", object)

    def _follow(self, value: Any, texts: set[str], names: set[str], scopes: list[Any]) -> Iterator[Any]:
        module = str(value.__name__ if isinstance(value, ModuleType) else value.__module__)
        if not self.is_own(module):
            if not is_known_library(module):
                texts.add(
                    str(getattr(sys.modules.get(package_of(module)), "__dict__", {}).get("__version__"))
                )
        elif isinstance(value, ModuleType):
            scopes.append(vars(value))
        elif isinstance(value, type):
            scopes += map(self._scope, self._bases(value))
            yield from (("", each) for each in self._constructors(value))
        else:
            text, used = self._instructions(code := value.__code__)
            texts.add(text)
            names.update(used)
            yield from ((name, value.__globals__[name]) for name in used if name in value.__globals__)
            yield "DEFAULTS", (value.__defaults__, value.__kwdefaults__)
            for name, cell in zip(code.co_freevars, value.__closure__ or (), strict=True):
                with suppress(ValueError):  # not assigned yet
                    yield name, object if name == "__class__" else cell.cell_contents

    def _instructions(self, code: CodeType) -> tuple[str, list[str]]:
        """Return a function's bytecode without its docstring and local names, and the names that it uses."""
        if code not in self._read:
            steps, names = [], list(code.co_names)
            for each in dis.get_instructions(code):
                argument = self._argument(each, code)
                if isinstance(argument, CodeType):
                    argument, inner = self._instructions(argument)
                    names += inner
                steps.append(
                    (each.opname, sorted(map(repr, argument)) if type(argument) is frozenset else argument)
                )
            self._read[code] = str(crc32(ascii(steps).encode())), names
        return self._read[code]

    def _argument(self, instruction: dis.Instruction, code: CodeType) -> Any:
        return instruction.arg if instruction.opcode in dis.haslocal else instruction.argval


class _LogicReach(_Reach):
    """Sees all kinds of records alike: without generated methods, and with defaults as class attributes."""

    def __init__(self, adapter: MachineAdapter) -> None:
        super().__init__(adapter)
        self._scopes: dict[type, Mapping[str, Any]] = {}

    def _scope(self, cls: type) -> Mapping[str, Any]:
        if cls not in self._scopes:
            scope = {name: each for name, each in vars(cls).items() if not _is_generated(each)}
            with suppress(Exception):  # The annotations of a class that is never stored need not be valid.
                scope.update(_field_defaults(cls))
            if "__attrs_post_init__" in scope:
                scope["__post_init__"] = scope["__attrs_post_init__"]
            self._scopes[cls] = scope
        return self._scopes[cls]

    def _constructors(self, cls: type) -> Iterator[Any]:
        yield from super()._constructors(cls)
        yield from (factory for _, factory in default_factories(cls))
        for field in vars(cls).get("__attrs_attrs__", ()):
            yield from filter(None, [field.converter, field.validator])


class _BodyReach(_LogicReach):
    """Also ignores which variables an inner function shares, because those are named and sorted by name."""

    def _instructions(self, code: CodeType) -> tuple[str, list[str]]:
        text, names = super()._instructions(code)
        return _READS_VERSION if _READS_VERSION in names else text, names

    def _argument(self, instruction: dis.Instruction, code: CodeType) -> Any:
        is_variable = instruction.opcode in dis.haslocal or instruction.opcode in dis.hasfree
        if is_variable and instruction.argval in (*code.co_cellvars, *code.co_freevars):
            return None
        return super()._argument(instruction, code)


def _is_generated(value: Any) -> bool:
    """Whether a value is a method that `dataclass` or attrs has written, outside any file and class body."""
    if type(value) is not FunctionType:
        return False
    return value.__code__.co_filename.startswith("<") and value.__code__.co_qualname.startswith("__")


def _field_defaults(cls: Any) -> dict[str, Any]:
    if (style := style_of(cls)) is None:
        return {}
    if style is Style.MODEL:
        optional = {name: each for name, each in cls.model_fields.items() if not each.is_required()}
        return {name: each.default for name, each in optional.items() if each.default_factory is None}
    fields = Record(cls, style).fields
    return {each.name: each.default for each in fields if each.default is not msgspec.NODEFAULT}


def _is_leaf(value: Any) -> bool:
    try:
        return layout(type(value)).kind is LEAF
    except Exception:  # Its class refuses to be examined, which no leaf's does.
        return False


def _unwrapped(value: Any) -> Any:
    """Return the function behind a method, a property, a command or a cache."""
    if package_of(type(value).__module__) in ("builtins", "functools", "oarlock") and not isinstance(
        value, FunctionType | type | ModuleType
    ):
        for name in ("__func__", "fget", "func", "__wrapped__"):
            if (inner := getattr(value, name, None)) is not None:
                return inner
    return value


def _constant(name: str, value: Any) -> str:
    """Describe a value that is a leaf, or data with the name of a constant; return "" for anything else."""
    if _is_leaf(value):
        return f"{name}={token(value)!r}"
    if name.isupper() and (
        layout(type(value)).kind is not OBJECT or hasattr(type(value), "__dataclass_fields__")
    ):
        with suppress(TooLarge):
            (walk := Checksums(_CONSTANT_VALUES_MAX)).add([value])
            return f"{name}={sorted(each for each in walk.by_column().items() if '#' not in each[0])}"
    return ""
