"""`DerivedPair`: `snapshot` and `restore` for a class that annotates its attributes in its body."""

import inspect
import types
import typing
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import count
from typing import Any

import msgspec

from oarlock.machine.analysis.contents import (
    Program,
    all_attributes,
    describe,
    facilities_in,
    is_self_contained,
    owner_of,
)
from oarlock.machine.analysis.randomness import drawn_attributes
from oarlock.machine.annotations import TYPE_CHECKING_ADVICE, attribute_hints
from oarlock.machine.declare import StateMachine
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.codec import Codec
from oarlock.machine.encoding.facilities import facility_of
from oarlock.machine.encoding.former_names import by_former_names, current_name
from oarlock.machine.encoding.graph import Comparison, Difference, attributes, caches_of, holds
from oarlock.machine.encoding.pydantic_models import fields_of
from oarlock.machine.evolution.schema import Schema
from oarlock.machine.parts import (
    Parts,
    annotated_parts,
    has_snapshot_methods,
    is_annotated,
    replaced_attributes,
)
from oarlock.machine.snapshots.advice import annotate, declare_cache
from oarlock.machine.snapshots.copies import copy_of, count_arguments
from oarlock.machine.snapshots.initial import InitialState
from oarlock.machine.snapshots.settings import COMMANDS, Changes, checksum_of, mutable_ids
from oarlock.machine.values.generics import hints_of
from oarlock.machine.values.ignored_types import check_attribute
from oarlock.machine.versions import declared_by

_CONTAINERS = (defaultdict, OrderedDict, Counter, deque)


class DerivedPair:
    """Stores the attributes of an instance by name. An attribute that a snapshot lacks has its initial value.

    An attribute that no command can change is not state. If it has an annotation and could be stored, it is
    a *setting*: Oarlock 0.3 has stored those, and so do we unless `without_settings` omits them. Any other is
    a *constant*, which is never stored. The trial restore finds a constant that has changed nevertheless.

    What the bytecode says never decides whether a snapshot can be loaded, because a harmless deployment or
    another Python may change that verdict. It only decides what is written, and if the analysis fails,
    nothing is written.

    A part that is an annotated class has a pair of its own, and its settings count as state.

    Args:
        outer: The state machines that contain this one.

    Attributes:
        type: The type of the state: a `TypedDict` of the attributes. A renamed one keeps its former name.
        settings, constants: The names of those attributes.
        unstorable: Why an annotated attribute cannot be stored, by its name.
        untyped: Those of them whose annotation is at fault, so that they may well be state.
        doubt: Why a snapshot might lose state, so that none may be written, or "".
        stored_settings: The settings that stay state, because an earlier snapshot has them.
        checksums: The checksum of each setting, and of each constant that commands could read.
        inputs: The names of those that commands could read.
        facilities: The loggers, metrics and lazy settings in the constants, also in those of the parts.
        popped_sets: The sets from which commands take an item, in an order that no snapshot stores.
        is_new: Whether Oarlock 0.3 derives no snapshots for this class.

    Raises:
        TypeError: The class annotates no attribute.
    """

    def __init__(self, machine: StateMachine, *outer: StateMachine) -> None:
        cls, own = type(machine), attributes(machine)
        annotated = {} if isinstance(machine, Parts) else _annotations_of(cls)
        self._pairs = _pairs_of_parts(machine, outer)
        parts = _types_of_parts(own, self._pairs)
        hints = annotated | parts
        self.unstorable = _unstorable(hints, own, parts)
        self.unstorable |= _replaced_parts(machine, self.unstorable)
        self.untyped = [
            name
            for name in self.unstorable
            if (name not in own or isinstance(hints[name], Exception))
            and not facility_of(type(inspect.getattr_static(machine, name, None)))
        ]
        hints = {name: each for name, each in hints.items() if name not in self.unstorable}
        self.constants = frozenset(own.keys() - hints.keys())
        self._machine, self._names = machine, list(hints)
        self._hints = {name: each for name, each in hints.items() if name not in parts}
        self.type: Any = typing.cast(Any, typing.TypedDict)(
            cls.__name__, by_former_names(cls, hints), total=False
        )

        self.settings: frozenset[str] = frozenset()
        self.stored_settings: frozenset[str] = frozenset()
        self.inputs: list[str] = []
        self.checksums: dict[str, int] = {}
        self.facilities: list[Any] = [each for pair in self._pairs.values() for each in pair.facilities]
        self.popped_sets: list[str] = []
        self.is_new = True
        self._properties: list[str] = []
        """The cached properties that commands may fill. Oarlock 0.3 has kept them, along with the log."""
        try:
            doubtful, doubts = self._analyze(annotated)
        except Exception as error:  # Looking at an object can run any code of its class.
            doubtful = [*self.constants]
            doubts = [
                f"what its commands change could not be checked ({describe(error)}): give it the methods "
                "`snapshot` and `restore`"
            ]
        doubts += [f"in its part {name}, {pair.doubt}" for name, pair in self._pairs.items() if pair.doubt]
        self.initial = InitialState(machine, self.constants, doubtful, self.facilities)
        self.doubt: str = doubts[0] if doubts else _doubt_about_copies(cls, self.initial)
        self._blank: dict[str, Any] = {}
        """The initial state, if the state machine as a whole cannot be copied."""
        if self.initial.copy is None:
            self._blank = copy_of({name: own[name] for name in hints if name in own}, [(machine, machine)])

    def _analyze(self, annotated: dict[str, Any]) -> tuple[list[str], list[str]]:
        """Read the commands' code. Return the constants that they could change, and the reasons for doubt."""
        machine, cls, own = self._machine, type(self._machine), attributes(self._machine)
        changes = Changes(machine, COMMANDS, _classes_in(annotated.values()))
        doubtful, shared = _doubtful_among(own, self.constants, changes), _class_values(machine)
        plain = {name for name in self._names if name in own and not has_snapshot_methods(own[name])}
        self.settings = _settings_among(machine, plain - self._pairs.keys(), changes)
        unchanged = self.settings | self.constants.difference(doubtful)
        self.inputs = sorted(filter(changes.could_read, unchanged))
        self.checksums = {
            name: checksum_of(own[name]) or 0 for name in sorted({*self.inputs, *self.settings})
        }
        self.facilities += facilities_in(own[name] for name in self.constants.difference(doubtful))
        self.popped_sets = _popped_sets(own, changes)
        self.is_new = bool(shared or self.constants) or _has_state_as_cache(machine)
        properties = caches_of(cls) - declared_by(cls).caches
        self._properties = sorted(filter(changes.could_read, properties)) if self.is_new else []
        return doubtful, [
            *map(self._doubt_about, [*self.untyped, *doubtful]),
            *_doubts_about(cls, shared, changes),
        ]

    def _doubt_about(self, name: str) -> str:
        """Describe an attribute that may be state but is not stored, with the declarations that settle it."""
        cls = type(self._machine)
        as_cache = f"If it is not state, {declare_cache(cls, name)}"
        if name in self.unstorable:
            return f"the attribute {name} cannot be stored: {self.unstorable[name]}. {as_cache}"
        as_state = "store it in `snapshot` and `restore`"
        if self.lacks_annotation(name):
            as_state = annotate(cls, name, attributes(self._machine)[name])
        return (
            f"the attribute {name} is neither annotated in its body nor one of its caches, and commands "
            f"could change it. If it is state, {as_state}. {as_cache}"
        )

    def lacks_annotation(self, name: str) -> bool:
        """Whether an attribute has no annotation, and could be stored with one."""
        own = attributes(self._machine)
        if name not in own or name in self._names or name in self.unstorable:
            return False
        return not _error_of_storing(_storable(type(own[name])), own, name)

    def check_types(self) -> None:
        """Raise `UsageError` if commands could put a value into the state that loses its annotated type."""
        for name, hint in self._hints.items():
            if name not in self.settings:
                check_attribute(self._machine, name, hint)
        for pair in self._pairs.values():
            pair.check_types()

    def snapshot(self, machine: Any) -> dict[str, Any]:
        own = attributes(machine)
        state = {
            name: self._pairs[name].snapshot(own[name]) if name in self._pairs else _stored(own[name])
            for name in self._names
            if name in own
        }
        return by_former_names(type(self._machine), state)

    def attribute_of(self, stored: str) -> str:
        """Return the name of the attribute that a key of the state stands for."""
        return current_name(type(self._machine), stored)

    def without_settings(self, state: dict[str, Any], *, for_snapshot: bool) -> dict[str, Any]:
        """Remove the settings that have their initial value. One that has changed after all is state.

        Checksums never cover such settings, so they do not depend on which snapshot a member has loaded.
        """
        names = self.settings - self.stored_settings if for_snapshot else self.settings
        return {
            key: each
            for key, each in state.items()
            if not ((name := self.attribute_of(key)) in names and self._is_initial(name, each))
        }

    def omitted_checksums(self, omitted: Iterable[str]) -> dict[str, int]:
        """Return the checksums of the constants, and of the settings that a snapshot omits."""
        names = {*map(self.attribute_of, omitted), *self.constants}
        sums = {name: each for name, each in self.checksums.items() if name in names}
        return by_former_names(type(self._machine), sums)

    def _is_initial(self, name: str, value: Any) -> bool:
        initial = self._blank or attributes(self.initial.copy)
        return not Comparison().differences(value, _stored(initial[name]))

    def changed_settings(self, stored: dict[str, int]) -> list[str]:
        """Return the attributes whose checksum a snapshot has in place of a value, and that have another."""
        own = attributes(self._machine)
        return [
            name
            for name, each in zip(map(self.attribute_of, stored), stored.values(), strict=True)
            if name in own and each != (self.checksums.get(name) or checksum_of(own[name]))
        ]

    def has_filled_properties(self) -> bool:
        """Whether `lost_properties` has anything to check."""
        return not all_attributes(self._machine).keys().isdisjoint(self._properties)

    def lost_properties(self, twin: Any) -> Iterator[Difference]:
        """Yield the cached properties whose data a restored twin would not compute again."""
        own, program = all_attributes(self._machine), Program([type(self._machine)])
        for name in self._properties:
            is_data = name in own and is_self_contained(own[name], program)
            if is_data and Comparison().differences(own[name], getattr(twin, name)):
                yield Difference(name, "the value of a cached property would change")

    def fill(self, twin: Any) -> Any:
        """Prepare a copy for checksums: they cover its class's defaults, but not its constants."""
        if twin is None:
            return None
        for name in self._names:
            if (
                name not in attributes(twin)
                and type(default := inspect.getattr_static(twin, name, self)) in ATOMS
            ):
                vars(twin)[name] = default
        for name in self.constants:
            object.__delattr__(twin, name)
        for name, pair in self._pairs.items():
            pair.fill(attributes(twin).get(name))
        return twin

    def restore(self, machine: Any, state: dict[str, Any]) -> None:
        initial = self.initial.attributes_for(machine) or copy_of(self._blank, [(machine, machine)])
        own, state = dict(attributes(machine)), {self.attribute_of(key): state[key] for key in state}
        if machine is self._machine:
            self.stored_settings = self.settings.intersection(state)
        for name in self._names:
            blank: Any = initial.get(name)
            if name in self._pairs:
                self._pairs[name].restore(own[name], state.get(name, {}))
            elif has_snapshot_methods(blank):  # in place, because handles and commands refer to it
                own[name].restore(state[name] if name in state else blank.snapshot())
            elif name in state:
                object.__setattr__(machine, name, _like(blank, state[name]))
            elif name in self.settings and name in own and self._is_initial(name, _stored(own[name])):
                continue  # the program may hold this very object
            elif name in initial:
                object.__setattr__(machine, name, blank)
            elif name in own:
                object.__delattr__(machine, name)


def _annotations_of(cls: type) -> dict[str, Any]:
    """Return the `attribute_hints` of a class, except for caches. Raises `TypeError`."""
    hints = {
        name: _storable(hint)
        for name, hint in attribute_hints(cls).items()
        if (typing.get_origin(hint) or hint) is not typing.ClassVar and name not in caches_of(cls)
    }
    if not hints:
        raise TypeError(
            "it annotates no attribute in its body: write a line such as `names: list[str]` there for each "
            "attribute of the state, and assign the value in __init__"
        )
    return hints


def _classes_in(hints: Iterable[Any]) -> list[type]:
    """Return the classes that values with these annotations may hold."""
    found: list[type] = []
    for hint in hints:
        with suppress(Exception):  # a constant may have any type
            found += Schema(hint, subclasses=True).classes
    return found


def _doubt_about_copies(cls: type, initial: InitialState) -> str:
    """Say why there can be no trial restore, or return ""."""
    if initial.resources:
        names = ", ".join(initial.resources)
        return f"{names} cannot be copied. If that is not state, {declare_cache(cls, *initial.resources)}"
    if hasattr(cls, "__del__"):
        return "its `__del__` would also run for the copies that verify a snapshot: remove that method"
    return "" if initial.has_twins else initial.problem or "it cannot be copied to verify a snapshot"


def _doubtful_among(own: dict[str, Any], constants: frozenset[str], changes: Changes) -> list[str]:
    """Return the constants that commands could change after all."""
    state = mutable_ids(each for name, each in own.items() if name not in constants) if constants else set()
    return [name for name in own if name in constants and not changes.is_constant(name, own[name], state)]


def _unstorable(hints: dict[str, Any], own: dict[str, Any], parts: dict[str, Any]) -> dict[str, str]:
    """Return why each attribute that is no part cannot be stored, if it cannot."""
    errors = {name: _error_of_storing(each, own, name) for name, each in hints.items() if name not in parts}
    return {name: error for name, error in errors.items() if error}


def _error_of_storing(hint: Any, own: dict[str, Any], name: str) -> str:
    """Say why an attribute, which may have no value yet, cannot be stored as a type, or return ""."""

    def fields(each: Any) -> Any:
        return list(each) if type(each) is deque else fields_of(each)

    if isinstance(hint, Exception):
        return f"{hint}: {TYPE_CHECKING_ADVICE}" if isinstance(hint, NameError) else describe(hint)
    try:
        codec = Codec(hint, pinned=True)
        if name in own:
            codec.load(msgspec.msgpack.encode(codec.tagged(_stored(own[name]), tags=True), enc_hook=fields))
    except Exception as error:
        return f"{type(error).__name__}: {error}"
    return ""


def _settings_among(machine: StateMachine, names: set[str], changes: Changes) -> frozenset[str]:
    """Return the attributes that no command can change, under their own name or through another attribute."""
    own = attributes(machine)
    if not (settings := {name for name in names if changes.is_setting(name, own[name])}):
        return frozenset()
    settings -= drawn_attributes(type(machine))
    owners = Counter(each for value in own.values() for each in mutable_ids([value]))
    return frozenset(name for name in settings if all(owners[each] == 1 for each in mutable_ids([own[name]])))


def _popped_sets(own: dict[str, Any], changes: Changes) -> list[str]:
    return [name for name in own if type(own[name]) is set and changes.uses.calls(name, "pop")]


def _has_state_as_cache(machine: StateMachine) -> bool:  # compat-data: 0.3
    """Whether a cache is an object of the state, or a method of one."""
    caches = (each for name, each in all_attributes(machine).items() if name in caches_of(type(machine)))
    targets = (each if (owner := owner_of(each)) is None else owner for each in caches)
    return any(holds(attributes(machine), each) for each in targets)


def _class_values(machine: StateMachine) -> list[str]:
    """Return the mutable values that the class holds for its instances."""
    cls, own = type(machine), attributes(machine)
    return [
        name
        for name in dir(cls)
        if name not in own
        and not (name[:2] == "__" or name.isupper() or name in caches_of(cls))
        and type(inspect.getattr_static(cls, name, None)).__hash__ is None
    ]


def _doubts_about(cls: type, names: list[str], changes: Changes) -> Iterator[str]:
    for name in names:
        if not changes.is_setting(name, inspect.getattr_static(cls, name)):
            yield (
                f"the value of {name} belongs to the class, so all instances share it. If it is state, leave "
                "only its annotation in the class body, and assign it in __init__. If it is not state, "
                f"{declare_cache(cls, name)}"
            )


def _types_of_parts(own: dict[str, Any], pairs: dict[str, DerivedPair]) -> dict[str, Any]:
    """Return the type of the state of each part among some attributes."""
    return {
        name: pairs[name].type if name in pairs else hints_of(each.snapshot, each).get("return", Any)
        for name, each in own.items()
        if name in pairs or has_snapshot_methods(each)
    }


def _replaced_parts(machine: StateMachine, unstorable: dict[str, str]) -> dict[str, str]:
    """Say why an attribute is no part, for each that would be one if no method replaced it."""
    return {
        name: f"`{method}` assigns it, which only `__init__` may do with a part"
        for name, method in replaced_attributes(type(machine)).items()
        if name in unstorable and is_annotated(attributes(machine).get(name))
    }


def _pairs_of_parts(machine: StateMachine, outer: tuple[StateMachine, ...]) -> dict[str, DerivedPair]:
    """Return a pair for each part that is an annotated class. A reference back to an owner is no part."""
    outer = (*outer, machine)
    parts = annotated_parts(machine).items()
    return {
        name: DerivedPair(part, *outer) for name, part in parts if all(part is not each for each in outer)
    }


def _storable(hint: Any) -> Any:
    """Replace the containers that msgspec does not know by those that it does."""
    origin, inner = typing.get_origin(hint) or hint, typing.get_args(hint)
    if origin is count:
        return tuple[int, ...]
    if origin in (typing.Union, types.UnionType):
        return typing.cast(Any, typing.Union)[tuple(map(_storable, inner))]
    if origin not in (list, dict, *_CONTAINERS):
        return hint
    plain: Any = list if origin in (list, deque) else dict
    return plain[(*map(_storable, inner), *[int] * (origin is Counter))] if inner else plain


def _stored(value: Any) -> Any:
    if type(value) is count:
        return count_arguments(value)
    return value.snapshot() if has_snapshot_methods(value) else value


def _like(blank: Any, value: Any) -> Any:
    """Give a value what only `__init__` knows: the factory of a `defaultdict`, or that it is a counter."""
    if type(blank) is count:
        return count(*value)
    if type(blank) is defaultdict and type(value) is dict:
        return defaultdict(blank.default_factory, value)
    return value


class OwnPair:
    """Calls the methods that a class defines. See `DerivedPair`."""

    snapshot = staticmethod(lambda machine: machine.snapshot())
    fill = staticmethod(lambda twin: twin)
    lost_properties = staticmethod(lambda twin: ())
    restore = staticmethod(lambda machine, state: machine.restore(state))
