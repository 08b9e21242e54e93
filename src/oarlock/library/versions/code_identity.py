"""`Code`: identifies the code of a state machine, so that a replay knows which commands have changed.

A member that restarts runs logged commands again, and members run them side by side. Both are only right if a
command still does what it did. No analysis can decide that, so this module answers an easier question: is the
code that a command can reach still the same? A checksum of the source files would be too coarse for that. It
changes with a comment, does not name the edited command, and misses a constant from the environment.

Each command, upgrade and constructor is therefore a *root*. From a root, `_Reach` follows every name in the
bytecode to all that it may refer to in the program, and goes on from there. It collects *findings*: the
bytecode of a function, the value of a constant, or the version of a library, which it does not enter. The
checksum of a root is that of its sorted findings. It can change without a change of behavior, because a name
may refer to several things. It also misses what no name leads to, such as the contents of a file. So
`ReplayCheck` and the comparison of members still look at the outcomes.

The users of these checksums have to overlook different things, so there are several views of one walk.
`Code.commands` has all findings. The *logic* ignores how records are declared. A *body* also ignores
constants, which may hold settings. A *detail* has what the others lack, such as the names of parameters.

The invariant is that **an unedited program keeps its checksums**, because members store and exchange them,
and take any difference for an edit. So only the program's own files count, and an upgrade of Oarlock or of
Python's patch version has to leave all checksums as they are. Two things give unedited code other ones:
another minor version of Python, and another *revision* of this analysis. `Code` records both, so that such a
difference is not mistaken for an edit.
"""

import dis
import platform
import sys
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from types import CodeType, FunctionType, MappingProxyType, ModuleType
from typing import Any, NamedTuple
from zlib import crc32

import msgspec

from oarlock.library.source_code import code_of, is_program, source_modules
from oarlock.library.versions.code_walk import (
    Definition,
    Finding,
    Link,
    Names,
    Only,
    Scope,
    Value,
    roots_in,
    set_of,
    walk,
)
from oarlock.library.versions.exception_table import exception_table
from oarlock.library.versions.validation import validation_in
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.analysis.contents import describe, file_of, is_known_library, package_of
from oarlock.machine.analysis.lazy_imports import run_lazy_imports
from oarlock.machine.analysis.reach import default_factories
from oarlock.machine.backends.objects import ObjectBackend
from oarlock.machine.direct_calls import transparent_wrappers
from oarlock.machine.encoding.graph import LEAF, OBJECT, Checksums, TooLarge, attributes, layout, token
from oarlock.machine.encoding.mappings import FrozenDict
from oarlock.machine.encoding.records import Record, Style, style_of
from oarlock.machine.evolution.nodes import Types
from oarlock.machine.snapshots.settings import checksum_of
from oarlock.machine.versions import BUILT_IN

_CONSTANT_VALUES_MAX = 10_000
_READS_VERSION = "machine_version"
_LOCALS, _VARIABLES = {*dis.haslocal}, {*dis.haslocal, *dis.hasfree}
_DEFINITIONS = (FunctionType, type, ModuleType)
_NO_DEFAULTS = (None, None)
"""Most functions have these, and one object is described only once."""
_REVISION = 1
"""Raise this with each change that gives some unedited program another `Code`."""
_BASES = {  # compat-data: 0.11
    "StateMachine": 0xB7FAA613,
    "SqliteMachine": 0xFF1AB8F2,
    "FlaskMachine": 0xB803353C,
    "Machine": 0x8B205EFC,
    "GenericMachine": 0x91DC1E09,
    "Transactional": 0x0383E5E7,
    "CopyOnWriteMachine": 0xAA55E89E,
    "Battery": 0x9B39ADF3,
    "Counter": 0x18E10D32,
    "Dict": 0x6FD1D84E,
    "List": 0xCDD0F558,
    "Locks": 0xB8E2EFC5,
    "Parts": 0x5826B372,
    "PriorityQueue": 0x027FB10F,
    "Queue": 0x07C4698E,
    "Set": 0xAF7C61BD,
    "ABC": 0x29F5E96E,
    "Generic": 0xD2FAEF3F,
}
"""The numbers that stand in for the files of the base classes that Oarlock and Python define.

They are the CRC-32 that those files had in 0.11, which read them. So a program keeps the `Code` that it had.
"""
_EARLIER_BASES = (0x7D206D62, 0x980BDB93)  # compat-data: 0.10
"""The same for `StateMachine` in Oarlock 0.6 and 0.7, and in 0.8 to 0.10."""


class Code(msgspec.Struct, frozen=True):
    """The code with which a member runs."""

    python: str
    whole: int
    """Changes with any source file that the state machine uses, with `commands`, and with a setting."""
    sources: int
    """Changes only with the program's files, unlike a constant that holds a setting or the process ID."""
    version: int
    commands: dict[str, int]
    """For each command, a checksum of its bytecode and of the functions and constants that it names."""
    parameters: dict[str, Types]
    keeps_anchors: bool = False
    """False for Oarlock 0.3, in which a cache lost its reference to the state when a snapshot was loaded."""
    logic: dict[str, int] = {}
    """Like `commands`, but independent of how records are declared. Empty before Oarlock 0.7."""
    revision: int = 0
    """The revision of the analysis that has computed the checksums. It is 0 up to Oarlock 0.11."""

    def is_comparable(self, other: Code) -> bool:
        """Whether a checksum that differs between two codes shows a change of the program or its settings."""
        if self.python != other.python:
            return False
        # A revision leaves most checksums as they are, so with edited files, the edit is the cause.
        return self.revision == other.revision or self.whole == other.whole or self.sources != other.sources

    def changed(self, earlier: Code, names: Iterable[str]) -> list[str]:
        """Return those commands that are known to have changed without a declared version."""
        if self.version != earlier.version or not self.is_comparable(earlier):
            return []
        return [name for name in names if self.commands.get(name) != earlier.commands.get(name)]

    def edited(self, other: Code) -> list[str]:
        """Return the common commands that have changed in more than the declaration of a record."""
        changed = self.changed(other, [name for name in self.commands if name in other.commands])
        return [name for name in changed if self.logic[name] != other.logic.get(name)]


class Survey(NamedTuple):
    """Everything that a member needs to know about its code."""

    code: Code
    upgrades: int
    """A checksum like those in `Code.logic`, for all upgrades together."""
    names: set[str]
    """The names that commands and upgrades use, also in the functions that they call."""
    bodies: dict[str, int]
    """For a database, a checksum of each command's code, which no setting and no renamed variable changes.

    A command that asks for the cluster's version is left out, because it knows about its older callers.
    """
    validators: int = 0
    """Like `upgrades`, for what Pydantic does to arguments and stored values, which no command names."""
    bytecode: int = 0
    """A checksum of all commands that no setting and no named constant changes."""
    named_functions: frozenset[str] = frozenset()
    """The `detail_of` each function that `Code.logic` covers."""
    defaults: int = 0
    """A checksum of the constant defaults of all records' fields."""
    details: Mapping[str, int] = MappingProxyType({})
    """For each command, a checksum of the `detail_of` its functions."""


def survey_code(adapter: MachineAdapter) -> Survey:
    """Describe the code of a state machine that is still in its initial state."""
    served, by_name, upgrades = adapter.backend.machine, adapter.commands.by_name, adapter.commands.upgrades
    methods = _methods(adapter)
    others = [type(each).__init__ for each in (served, *adapter.parts)] + [each for _, each in upgrades]

    reach = _Reach(adapter)
    command_roots = {name: reach.add(*each) for name, each in methods.items()}
    other_roots = [reach.add(each) for each in others]
    logic_roots = {name: reach.add(*each, is_logic=True) for name, each in methods.items()}
    upgrade_roots = {reach.add(each, is_logic=True): version for version, each in upgrades}
    body_roots = {name: reach.add(by_name[name].method, is_logic=True) for name in _with_bodies(adapter)}
    validators, constraints = validation_in(reach.classes)
    validator_roots = [reach.add(each, is_logic=True) for each in validators]
    found = reach.follow()

    roots = [*command_roots.values(), *other_roots, *logic_roots.values(), *upgrade_roots, *validator_roots]
    sums = _checksums(found, _text_of, roots)
    code = _code(
        adapter,
        commands={name: sums[root] for name, root in command_roots.items()},
        others=[sums[root] for root in other_roots],
        logic={name: sums[root] for name, root in logic_roots.items()},
    )
    logical = set_of([*logic_roots.values(), *upgrade_roots])
    details = _checksums(found, _detail_of, logic_roots.values())
    return Survey(
        code,
        crc32(msgspec.msgpack.encode([(version, sums[root]) for root, version in upgrade_roots.items()])),
        _names_in(found, logical),
        _bodies(found, body_roots),
        crc32(ascii((sorted(sums[root] for root in validator_roots), constraints)).encode()),
        crc32(ascii(sorted(_checksums(found, _body_of, logic_roots.values()).values())).encode()),
        frozenset(each.detail for each in found if isinstance(each, _Bytecode) and found[each] & logical),
        crc32(ascii(sorted(_constant_defaults(reach.classes))).encode()),
        {name: details[root] for name, root in logic_roots.items()},
    )


def checksums_of(adapter: MachineAdapter, functions: Iterable[Any]) -> set[int]:
    """Return what each of some validators adds to `Survey.validators`."""
    reach = _Reach(adapter)
    roots = [reach.add(each, is_logic=True) for each in functions]
    return {*_checksums(reach.follow(), _text_of, roots).values()}


def _with_bodies(adapter: MachineAdapter) -> list[str]:
    """Return the application's commands if only the leader runs them, and otherwise none."""
    if adapter.executor is None:
        return []
    return [name for name in adapter.commands.by_name if not name.startswith(BUILT_IN)]


def _methods(adapter: MachineAdapter) -> dict[str, tuple[Any, object]]:
    """Return the function of each command, with its state machine."""
    methods: dict[str, tuple[Any, object]] = {
        name: (each.method.__func__, each.method.__self__)  # type: ignore[attr-defined]
        for name, each in adapter.commands.by_name.items()
    }
    if (served := adapter.backend.machine) is not adapter.machine:
        methods["apply"] = served.apply, None
    return methods


def _bodies(found: Mapping[_Finding, int], roots: dict[str, int]) -> dict[str, int]:
    sums = _checksums(found, _body_of, roots.values())
    asking = {root for each in found if _body_of(each) == _READS_VERSION for root in roots_in(found[each])}
    return {name: sums[root] for name, root in roots.items() if root not in asking}


def _code(
    adapter: MachineAdapter, commands: dict[str, int], others: list[int], logic: dict[str, int]
) -> Code:
    served = adapter.backend.machine
    python = f"{platform.python_implementation()} {'.'.join(platform.python_version_tuple()[:2])}"
    if engine := adapter.backend.engine:  # Like another Python, it gives every command another checksum.
        python += f" with {engine}"
        commands = {name: crc32(engine.encode(), each) for name, each in commands.items()}
    whole = (
        sources := _checksum_of_files(adapter, _BASES),
        commands,
        others,
        adapter.schema_checksum,
        sorted(adapter.commands.declared.skip),
        settings_of(adapter),
    )
    parameters = {name: each for name, each in adapter.schema.parameters.items() if name in commands}
    total = crc32(msgspec.msgpack.encode(whole))
    has_file = hasattr(sys.modules.get(type(served).__module__), "__file__")
    identity = _with_class(sources, adapter) if has_file else total
    return Code(
        python,
        total,
        identity,
        adapter.code_version,
        commands,
        parameters,
        keeps_anchors=True,
        logic=logic,
        revision=_REVISION,
    )


def _checksum_of_files(adapter: MachineAdapter, bases: Mapping[str, int]) -> int:
    """Return a checksum of the program's files, with a fixed number for each base class from elsewhere."""
    files = [Path(file_of(each)) for each in source_modules(adapter) if is_program(each)]
    classes = [cls for each in (adapter.backend.machine, *adapter.parts) for cls in type(each).__mro__]
    names = {cls.__name__ for cls in classes if not is_program(cls.__module__)}
    return code_of(files, [bases[name] for name in names if name in bases])


def _with_class(sources: int, adapter: MachineAdapter) -> int:
    name = type(adapter.backend.machine).__qualname__
    return crc32(f"{sources} {name} {adapter.schema_checksum}".encode())


def had_same_files(earlier: Code, adapter: MachineAdapter) -> bool:  # compat-data: 0.10
    """Whether a release before 0.11 is known to have run a state machine with the program's present files.

    Only the earlier files of `StateMachine` are known, so the answer is False for a class with a battery.
    """
    sums = (_checksum_of_files(adapter, _BASES | {"StateMachine": each}) for each in _EARLIER_BASES)
    return any(_with_class(each, adapter) == earlier.sources for each in sums)


def settings_of(adapter: MachineAdapter) -> list[tuple[str, int]]:
    """Describe the settings that commands read, such as a price list. With others, a replay may differ."""
    backend = adapter.backend
    derived = backend.methods.derived if isinstance(backend, ObjectBackend) and backend.is_derived else None
    return [(name, derived.checksums[name]) for name in derived.inputs] if derived else []


class _Bytecode(NamedTuple):
    """What the bytecode of a function says, including that of its inner functions."""

    text: str
    """A checksum that depends neither on the docstring nor on the names of local variables."""
    body: str
    """Also ignores which variables an inner function shares, because those are named and sorted by name."""
    names: frozenset[str]
    """The globals and attributes that it uses."""
    functions: frozenset[str]
    """Its own name, and those of the inner functions."""
    detail: str
    """Like `text`, with the function's name, its parameters' names, and the extent of each `try` block."""


class _Library(NamedTuple):
    version: str


_Finding = _Bytecode | _Library | str
"""What a walk finds. A string describes a constant."""


def _text_of(finding: _Finding) -> str | None:
    if isinstance(finding, _Bytecode):
        return finding.text
    return (finding.version if isinstance(finding, _Library) else finding) or None


def _body_of(finding: _Finding) -> str | None:
    if isinstance(finding, _Bytecode):
        return _READS_VERSION if _READS_VERSION in finding.names else finding.body
    return finding.version if isinstance(finding, _Library) else None


def _detail_of(finding: _Finding) -> str | None:
    return finding.detail if isinstance(finding, _Bytecode) else None


def _names_in(found: Mapping[_Finding, int], roots: int) -> set[str]:
    reached = (each for each in found if isinstance(each, _Bytecode) and found[each] & roots)
    return {name for each in reached for name in each.names | each.functions}


def _checksums(
    found: Mapping[_Finding, int], text_of: Callable[[_Finding], str | None], roots: Collection[int]
) -> dict[int, int]:
    """Return for each root the checksum of `ascii(sorted(texts))`, with the texts that it reaches."""
    wanted, reached_by = set_of(roots), defaultdict[str, int](int)
    for finding, each in found.items():
        if (text := text_of(finding)) is not None:
            reached_by[text] |= each & wanted
    sums: dict[int, int] = {}
    listed = cache(roots_in)  # Most texts are reached by the same roots.
    for text in sorted(reached_by):
        first, further = f"[{text!a}".encode(), f", {text!a}".encode()
        for root in listed(reached_by[text]):
            sums[root] = crc32(further, sums[root]) if root in sums else crc32(first)
    return {root: crc32(b"]", sums.get(root, crc32(b"["))) for root in roots}


class _Reach:
    """Follows the names in some functions to everything of the program's own that they may refer to.

    Members store and exchange the checksums, so any change of what this class finds needs a new `_REVISION`.
    `Reach` finds more.
    """

    def __init__(self, adapter: MachineAdapter) -> None:
        given = [cls for each in adapter.commands.by_name.values() for cls in each.spec.classes]
        machines = [adapter.backend.machine, *adapter.parts]
        classes = [*map(type, machines), *adapter.backend.classes(), *given]
        self._packages = {package_of(each.__module__) for each in classes}
        self._surprises = adapter.backend.surprises
        self.classes = [each for each in dict.fromkeys(classes) if self._is_own(each.__module__)]
        self._start: list[Only] = []
        self._logic_roots = 0
        self._has_imported = False
        self._bytecodes: dict[CodeType, _Bytecode] = {}
        self._scopes: dict[int, list[Link]] = {}
        """The links to the scopes of classes and state machines, by the identity of those."""

    def _is_own(self, module: str) -> bool:
        # compat-data: 0.5. Unlike `Program`, this follows libraries elsewhere. Otherwise, an upgrade would
        # look like a change of the commands that use them, and a replay could be refused.
        is_installed = "site-packages" in file_of(module)
        return not is_known_library(module) and (not is_installed or package_of(module) in self._packages)

    def add(self, function: Any, machine: object = None, *, is_logic: bool = False) -> int:
        """Add a root, and return its number.

        Args:
            is_logic: Whether it sees all kinds of records alike: without generated methods, and with
                defaults as class attributes.
        """
        if id(machine) not in self._scopes:
            leaves = {name: each for name, each in attributes(machine).items() if _is_leaf(each)}
            self._scopes[id(machine)] = [Scope(leaves)]
        root = len(self._start)
        self._start.append(Only(set_of([root]), [Value("", function), *self._scopes[id(machine)]]))
        if is_logic:
            self._logic_roots |= set_of([root])
        return root

    def follow(self) -> dict[_Finding, int]:
        """Return the code and the data that the roots may use."""
        common: list[Link] = [Names(["__post_init__", "model_post_init"])]
        common += [link for each in self.classes for link in self._scopes_of(each)]
        self._has_imported = False
        found = walk([Only(set_of(range(len(self._start))), common), *self._start], self._links)
        # The walk may have read a module before a lazy import has added a name to it.
        return self.follow() if self._has_imported else found

    def _links(self, found: Value | Definition) -> Iterator[Link]:
        name, value = found.name, found.value
        try:
            if isinstance(found, Definition):
                yield from self._follow(value)
            elif issubclass(type(value := _unwrapped(value)), _DEFINITIONS):
                yield Definition(name, value)
            else:
                with suppress(Exception):
                    yield Finding(_constant(name, value))
        except Exception as error:  # For example, a lazy import fails.
            self._surprises[f"code of {name}"] = (
                f"the code of {name or 'a method'} could not be checked ({describe(error)}), so a replay "
                "notices a change to that code only if the results or the state differ"
            )

    def _follow(self, value: Any) -> Iterator[Link]:
        module = str(value.__name__ if isinstance(value, ModuleType) else value.__module__)
        if not self._is_own(module):
            if not is_known_library(module):
                version = getattr(sys.modules.get(package_of(module)), "__dict__", {}).get("__version__")
                yield Finding(_Library(str(version)))
        elif isinstance(value, ModuleType):
            yield Scope(vars(value))
        elif isinstance(value, type):
            yield from self._scopes_of(value)
            yield from self._constructors(value)
        else:
            self._has_imported |= run_lazy_imports(value)
            if (code := value.__code__) not in self._bytecodes:
                self._bytecodes[code] = _read(code)
            yield from _links_of_function(value, self._bytecodes[code])

    def _scopes_of(self, cls: type) -> Iterator[Link]:
        for base in [each for each in cls.__mro__ if self._is_own(each.__module__)]:
            if id(base) not in self._scopes:
                self._scopes[id(base)] = [
                    Only(~self._logic_roots, [Scope(vars(base))]),
                    Only(self._logic_roots, [Scope(_logic_scope(base))]),
                ]
            yield from self._scopes[id(base)]

    def _constructors(self, cls: type) -> Iterator[Link]:
        """Yield the code that runs when a class is called."""
        if not hasattr(cls, "__dataclass_fields__"):  # whose `__init__` changes with every new field
            constructor = Value("", vars(cls).get("__init__", object))
            yield Only(~self._logic_roots, [constructor]) if _is_generated(constructor.value) else constructor
        for _, factory in default_factories(cls):
            yield Only(self._logic_roots, [Value("", factory)])
        for field in vars(cls).get("__attrs_attrs__", ()):
            hooks = filter(None, [field.converter, field.validator])
            yield Only(self._logic_roots, [Value("", each) for each in hooks])


def _logic_scope(cls: type) -> Mapping[str, Any]:
    scope = {name: each for name, each in vars(cls).items() if not _is_generated(each)}
    with suppress(Exception):  # The annotations of a class that is never stored need not be valid.
        scope.update(_field_defaults(cls))
    if "__attrs_post_init__" in scope:
        scope["__post_init__"] = scope["__attrs_post_init__"]
    return scope


def _links_of_function(function: FunctionType, bytecode: _Bytecode) -> Iterator[Link]:
    code, known = function.__code__, function.__globals__
    yield Finding(bytecode)
    yield Names(bytecode.names)
    yield from (Value(name, known[name]) for name in bytecode.names if name in known)
    has_defaults = function.__defaults__ is not None or function.__kwdefaults__ is not None
    yield Value(
        "DEFAULTS", (function.__defaults__, function.__kwdefaults__) if has_defaults else _NO_DEFAULTS
    )
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # not assigned yet
            yield Value(name, object if name == "__class__" else cell.cell_contents)


def detail_of(function: FunctionType) -> str:
    """Return a checksum of a function's bytecode."""
    return _read(function.__code__).detail


def dotted_names(code: CodeType) -> Iterator[list[str]]:
    """Yield each global that code reads, with the attributes that follow it, as in `settings.fee`."""
    names: list[str] = []
    for each in dis.get_instructions(code):
        if names and each.opname == "LOAD_ATTR":
            names.append(each.argval)
        elif each.opname != "EXTENDED_ARG":
            if names:
                yield names
            names = [each.argval] if each.opname == "LOAD_GLOBAL" else []


def _read(code: CodeType) -> _Bytecode:
    steps: list[tuple[str, Any]] = []
    body_steps: list[tuple[str, Any]] = []
    names, functions, shared = {*code.co_names}, {code.co_name}, (*code.co_cellvars, *code.co_freevars)
    parameters = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    details: list[object] = [code.co_qualname, parameters, exception_table(code)]
    for each in dis.get_instructions(code):
        argument = in_body = each.arg if each.opcode in _LOCALS else each.argval
        if isinstance(argument, CodeType):
            inner = _read(argument)
            argument, in_body = inner.text, inner.body
            names |= inner.names
            functions |= inner.functions
            details.append(inner.detail)
        elif type(argument) is frozenset:
            argument = in_body = sorted(map(repr, argument))
        elif shared and each.opcode in _VARIABLES and each.argval in shared:
            in_body = None
        steps.append((each.opname, argument))
        body_steps.append((each.opname, in_body))
    text = str(crc32(ascii(steps).encode()))
    body = text if body_steps == steps else str(crc32(ascii(body_steps).encode()))
    detail = str(crc32(ascii([text, *details]).encode()))
    return _Bytecode(text, body, frozenset(names), frozenset(functions), detail)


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


def _constant_defaults(classes: Iterable[type]) -> Iterator[str]:
    for cls in classes:
        with suppress(Exception):  # See `_logic_scope`.
            for name, default in _field_defaults(cls).items():
                yield f"{cls.__name__}.{name}={checksum_of(default, is_ordered=True)}"


def _is_leaf(value: Any) -> bool:
    try:
        return layout(type(value)).kind is LEAF
    except Exception:  # Its class refuses to be examined, which no leaf's does.
        return False


def _unwrapped(value: Any) -> Any:
    """Return the function behind a method, a property, a command or a cache."""
    if package_of(type(value).__module__) in ("builtins", "functools", "oarlock") and not isinstance(
        value, _DEFINITIONS
    ):
        for name in ("__func__", "fget", "func", "__wrapped__"):
            if (inner := getattr(value, name, None)) is not None:
                value = inner
                break
    return (
        vars(value)["__wrapped__"] if type(value) is FunctionType and value in transparent_wrappers else value
    )


def _constant(name: str, value: Any) -> str:
    """Describe a value that is a leaf, or data with the name of a constant; return "" for anything else."""
    if _is_leaf(value):
        return f"{name}={token(value)!r}"
    if name.isupper() and (
        layout(type(value)).kind is not OBJECT
        or type(value) is FrozenDict
        or hasattr(type(value), "__dataclass_fields__")
    ):
        with suppress(TooLarge):
            (walk := Checksums(_CONSTANT_VALUES_MAX)).add([value])
            return f"{name}={sorted(each for each in walk.by_column().items() if '#' not in each[0])}"
    return ""
