"""`SnapshotMethods`: what the `writer` and the `reader` of snapshots both know about a state machine."""

import inspect
import typing
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, partial
from typing import Any
from zlib import crc32

import msgspec

from oarlock.errors import DECODE_ERRORS, IncompatibleCode, UsageError
from oarlock.machine.annotations import signature_of
from oarlock.machine.declare import StateMachine, kind_of
from oarlock.machine.encoding.codec import Codec, with_text_dates
from oarlock.machine.encoding.details import details_of, with_details
from oarlock.machine.encoding.encoders import guarded
from oarlock.machine.encoding.equality import is_equal
from oarlock.machine.encoding.graph import caches_of, children, reachable
from oarlock.machine.encoding.incremental import is_incremental, own_attributes
from oarlock.machine.encoding.non_finite import is_non_finite, may_have_non_finite, spelled, spelling
from oarlock.machine.encoding.pydantic_models import Incomplete, encode_value, fields_of, from_fields
from oarlock.machine.encoding.renames import has_renamed_keys, rename_to_stored_keys
from oarlock.machine.encoding.round_trip import (
    compare_models,
    comparison_for,
    has_annotated_dates,
    may_lose_zones,
    with_zones,
)
from oarlock.machine.encoding.scalar_classes import Scalars
from oarlock.machine.encoding.type_tree import with_subclasses
from oarlock.machine.encoding.unordered_checksum import Defaults, checksum
from oarlock.machine.evolution.nodes import Types
from oarlock.machine.evolution.schema import Schema, defaults_of
from oarlock.machine.evolution.state_names import names_in
from oarlock.machine.parts import Parts, is_annotated, parts_of
from oarlock.machine.snapshots.advice import NEEDS_UPGRADE
from oarlock.machine.snapshots.derived import DerivedPair, OwnPair
from oarlock.machine.snapshots.format import (
    ANY_VALUE,
)
from oarlock.machine.snapshots.initial import InitialState, machines_in, run_hooks
from oarlock.machine.snapshots.stand_ins import Endless, Trial
from oarlock.machine.snapshots.state_capture import (
    Drop,
)
from oarlock.machine.snapshots.state_sums import columns_of
from oarlock.machine.values.gate import ENCODE_ERRORS
from oarlock.machine.values.generics import hints_of
from oarlock.machine.versions import VersionDeclaration, declared_by

VALUES_MAX = 20_000_000
"""How many values the checksums of a state may visit."""


class LosesZones(Exception):
    """A slice cannot be stored with its datetimes as text."""


class UnknownField(IncompatibleCode):
    """A snapshot has a value for which the class has no place."""

    def __init__(self, message: str, field: str) -> None:
        self.field = field
        super().__init__(message)


class SnapshotMethods:
    """A state machine's `snapshot` and `restore`, the type of its state, and its initial state.

    Args:
        path: The dotted attribute path of a nested state machine, or "" for the root state machine.
        declared: The root machine's declarations.
        derived: Stands in for the two methods, if the class has none.

    Attributes:
        key: Identifies the checksum of this state: see `StateSums`.

    Raises:
        UsageError: The methods have wrong parameters or annotations, or the initial state cannot be stored.
    """

    def __init__(
        self,
        machine: StateMachine,
        path: str = "",
        declared: VersionDeclaration | None = None,
        derived: DerivedPair | None = None,
    ) -> None:
        self.machine = machine
        self.name = type(machine).__qualname__
        self.declared = declared or declared_by(type(machine))
        self.path, self.derived, self.is_derived = path, derived, derived is not None
        self.pair: Any = derived or OwnPair
        self.snapshot: Callable[[], Any] = partial(self.pair.snapshot, machine)
        if derived is None:
            type_ = _type_of_state(machine, _method(machine, "snapshot", 0), _method(machine, "restore", 1))
        else:
            type_ = derived.type
        try:
            self.codec = Codec(type_, pinned=True)
        except TypeError as error:
            raise UsageError(f"{self.name}.restore: the annotated type cannot be stored: {error}") from None
        self.schema = Schema(type_, subclasses=True)
        self._compare = comparison_for(type_) if has_annotated_dates(type_) else None
        self.checked: set[type] = set()
        """The model classes already checked for the current snapshot."""
        self.stores_members = True
        """Whether the current snapshot can restore an enum member in the place of its value."""
        self._encode = guarded(msgspec.msgpack.Encoder(enc_hook=self._fields_of))
        parts = parts_of(machine) if isinstance(machine, Parts) and derived is None else {}
        self.parts = {
            name: SnapshotMethods(part, f"{path}.{name}".lstrip("."), self.declared)
            for name, part in parts.items()
        }
        self.incremental = is_incremental(machine)
        copied = bool(own_attributes(machine)) if self.incremental else not parts
        self.initial = derived.initial if derived else InitialState(machine, copied=copied)
        nested = [] if parts else machines_in(machine)[:-1]
        self.nested = [InitialState(each) for each in nested if caches_of(type(each))]
        """The state machines with caches that this one stores as a part of its own state."""
        self.initial_sums: dict[str, int] = {}
        with suppress(Exception):  # the first checksum reports it
            self.initial_sums = columns_of(self.pair.fill(self.initial.twin()), {}, VALUES_MAX)
        try:
            initial = self.snapshot()
            self.blank: bytes = self._blank_state()
            if not parts:  # Each part has checked its own.
                self.codec.load(self.blank)
        except Exception as error:
            raise UsageError(
                f"{self.name}.snapshot: the result for the initial state cannot be stored and restored: "
                f"{type(error).__name__}: {error}"
            ) from error
        # The keys of a dict's initial state are treated as fields.
        named = initial if isinstance(initial, dict) else {}
        self.fields = {
            name: crc32(self._encode(each)) for name, each in named.items() if isinstance(name, str)
        }
        length = len(initial) if isinstance(initial, tuple) else 0
        self.key = f"{path}:{checksum((self.schema.shape, sorted(self.fields), length)):08x}"

    @staticmethod
    def of(machine: StateMachine) -> SnapshotMethods | None:
        """Wrap a state machine's `snapshot` and `restore`; return None if it has neither.

        Raises `UsageError`.
        """
        if is_annotated(machine):
            return None
        there = [name for name in ("snapshot", "restore") if _has(machine, name)]
        if len(there) == 1:
            raise UsageError(
                f"{type(machine).__qualname__} has only {there[0]}: it needs both snapshot and restore"
            )
        return SnapshotMethods(machine) if there else None

    @staticmethod
    def derive(machine: StateMachine) -> SnapshotMethods:
        """Derive both methods from the annotations in the class body. Raises `UsageError` with the reason."""
        try:
            return SnapshotMethods(machine, derived=DerivedPair(machine))
        except Exception as error:  # the class works without snapshots, whatever its annotations are
            raise UsageError(str(error)) from None

    @property
    def has_own_restore(self) -> bool:
        """Whether a `restore` of the application may get to see the decoded state."""
        if self.is_derived:
            return not all(map(is_incremental, machines_in(self.machine)[:-1]))
        return not self.incremental

    @cached_property
    def undescribed_defaults(self) -> Defaults:
        """The defaults in the classes that `schema` omits, because a validator sees their stored form."""
        found: dict[str, set[int]] = {}
        for record in with_subclasses(self.codec.tree):
            for name, sums in defaults_of(record).items() if record.cls not in self.schema.described else ():
                found.setdefault(name, set()).update({*sums} - {*self.schema.defaults.get(name, ())})
        return {name: sorted(sums) for name, sums in found.items() if sums}

    def labelled_fields(self) -> set[tuple[str, str]]:
        """Return the stored name of each field, attribute and part, after the name of its class."""
        found = {(type(self.machine).__name__, name) for name in self.fields}
        for each in with_subclasses(self.codec.tree):
            if not each.cls.__module__.startswith("oarlock.batteries."):
                found.update(
                    (each.cls.__name__, each.record.stored_keys.get(key, key)) for key in each.fields
                )
        return found.union(*(part.labelled_fields() for part in self.parts.values()))

    def _leaves(self) -> list[SnapshotMethods]:
        return [each for part in self.parts.values() for each in part._leaves()] if self.parts else [self]

    def all_keys(self) -> list[str]:
        """Return the `key` of each part, or of this state machine if it has none."""
        return [each.key for each in self._leaves()]

    def whole_parts(self) -> dict[str, StateMachine]:
        """Return the parts that are encoded all at once, by path."""
        return {each.path: each.machine for each in self._leaves() if not each.incremental}

    def has_anchors(self) -> bool:
        """Whether a cache or a constant refers to an object of the state, other than to a part."""
        return any(
            not isinstance(anchor, StateMachine) for each in self.initial_states() for anchor in each.anchors
        )

    def has_resources(self) -> bool:
        """Whether the state machine holds a connection, a file or a lock, in a cache or elsewhere."""
        return any(each.has_resources for each in self.initial_states())

    def types(self) -> dict[str, Types]:
        """Return `ClassSchema.state`."""
        return {each.path: each.schema.types for each in self._leaves()}

    @property
    def has_skipped_validators(self) -> bool:
        return any(each.codec.has_skipped_validators for each in self._leaves())

    def classes(self) -> list[type]:
        return [cls for each in self._leaves() for cls in each.schema.classes]

    def names(self) -> set[tuple[str, str, str]]:
        """Like `names_in`, but with the fixed keys of a snapshot that is a plain dictionary."""
        return names_in(self.types()) | {
            (each.path, "", name) for each in self._leaves() for name in each.fields
        }

    def restored_twin(self, decode: Callable[[], Any], size: int) -> tuple[Any, Trial]:
        """Load a state into a fresh instance, which is None if there are no twins.

        Raises what `restore` or a hook raises, even if a stand-in may be the cause: nothing else could show
        that the snapshot can be loaded.
        """
        trial = Trial(size)
        try:
            return self._try_restore(decode, trial), trial
        except Exception as error:
            if not trial.was_asked:
                raise
            with suppress(Exception):
                return self._try_restore(decode, trial := Trial(size, first_answer=False)), trial
            raise error

    def _try_restore(self, decode: Callable[[], Any], trial: Trial) -> Any:
        if (twin := self.initial.twin(trial)) is None:
            return None
        try:
            with self.initial.restoring(twin):
                self.pair.restore(twin, decode())
            run_hooks(twin)
        except Endless:
            raise RuntimeError(
                "the restore waits for a result of a connection, which is only a stand-in in a trial restore"
            ) from None
        return twin

    def store_keys(self, twin: Any) -> bool:
        """Give a twin's `TypedDict`s their stored keys, for checksums. Return False if that is impossible.

        A class's own `restore` may have put such a dictionary anywhere.
        """
        if self.derived is not None:
            rename_to_stored_keys(self.codec.tree, self.derived.snapshot(twin))
        return self.is_derived or not has_renamed_keys(self.codec.tree)

    def encode_state(
        self, state: Any, *, tags: bool = True, is_exact: bool = False, loadable: bool = True
    ) -> bytes:
        """Encode a state so that it keeps its time zones. From feature level 3, it also keeps its classes.

        Args:
            is_exact: Whether the state is proven exact, so that no comparison has to confirm the form.
            loadable: If False, the infinities and NaN in models stay floats, because all releases compute
                their checksums from that form.
        """
        encoded = self._encode(form := self.codec.tagged(state, tags=tags))
        if loadable and self.needs_spelling(encoded):
            with spelling():
                return self.encode_state(state, tags=tags, loadable=False)
        if self._compare is None or not may_lose_zones(encoded):
            return encoded
        if is_exact:
            with suppress(*ENCODE_ERRORS):
                return with_text_dates(form)
        return with_zones(form, encoded, self.codec.load, self._compare) or encoded

    @cached_property
    def _has_models(self) -> bool:
        return any(each.is_model for each in with_subclasses(self.codec.tree))

    def needs_spelling(self, encoded: bytes) -> bool:
        """Whether an encoded state may have a model with an infinity or NaN, which could not be loaded."""
        return self._has_models and may_have_non_finite(encoded)

    @property
    def has_dates(self) -> bool:
        """Whether the type of the state has datetimes, which `encode_state` may store as text."""
        return self._compare is not None

    def encode_slice(self, state: Any, *, tags: bool, zones: bool, loadable: bool = True) -> bytes:
        """Like `encode_state`, but the caller decides for all slices whether datetimes are stored as text.

        Raises `LosesZones`.
        """
        encoded = self._encode(form := self.codec.tagged(state, tags=tags))
        if loadable and self.needs_spelling(encoded):
            with spelling():
                return self.encode_slice(state, tags=tags, zones=zones, loadable=False)
        if self._compare is None or not zones:
            return encoded
        if not (exact := with_zones(form, encoded, self.codec.load, self._compare)):
            raise LosesZones
        return exact

    def _fields_of(self, value: Any) -> Any:
        """Return the fields of a model. Raises `ValueError` if the fields do not round-trip."""
        if type(value) is deque and self.is_derived:
            return list(value)
        fields, kind = fields_of(value), type(value)
        # Check one instance per class, for speed: the cause is usually a field type such as `SecretStr`.
        if kind not in self.checked:
            self.checked.add(kind)
            if (self.incremental or self.initial.has_twins) and _holds_non_finite(value):
                return fields  # It may need its details, so the trial restore judges it.
            try:
                restored = from_fields(kind, spelled(fields))
            except ValueError:  # A validator rejects it, which the trial restore judges.
                return fields
            if (lost := compare_models(value, restored)) and not _loads_as_stored(value, fields):
                if not (self.incremental or self.initial.has_twins) or not _loads_with_members(
                    value, restored
                ):
                    raise ValueError(f"{lost}, and give its default and all assigned values that type")
                if not self.stores_members:  # compat-data: 0.6
                    raise ValueError(f"{kind.__name__} has an enum member for its value. {NEEDS_UPGRADE}")
        return fields

    def _blank_state(self) -> bytes:
        """Encode the initial state, before any command has run."""
        if not self.parts:
            return self.encode_state(self.snapshot())
        return encode_value({name: msgspec.Raw(part.blank) for name, part in self.parts.items()})

    def initial_states(self) -> list[InitialState]:
        inner = [each for part in self.parts.values() for each in part.initial_states()]
        return [self.initial, *self.nested, *inner]

    def dropping(self, version: int, defaults: Defaults) -> Drop:
        """Return a function that raises `IncompatibleCode` if dropping an unknown field would lose data."""

        def drop(name: str, value: Any) -> None:
            harmless = not {checksum(value), ANY_VALUE}.isdisjoint(defaults.get(name, ()))
            if self.derived is not None and name in self.derived.untyped:
                harmless = False  # Nothing would set the attribute back to that default.
            if not (
                harmless or (self.is_derived and name in self.declared.caches)
            ) and not self.declared.is_retired(name, version):
                if self.derived is not None and name in self.derived.unstorable:
                    raise IncompatibleCode(
                        f"the snapshot has the attribute {name}, which {self.name} cannot read: "
                        f"{self.derived.unstorable[name]}"
                    )
                raise UnknownField(
                    f"the snapshot has the field or part {name!r:.100}, which {self.name} does not have", name
                )

        return drop


def _holds_non_finite(model: Any) -> bool:
    return any(is_non_finite(item) for each in reachable([model]) for item in children(each))


def _loads_as_stored(model: Any, fields: Any) -> bool:
    """Whether only a validator changes a model. A start undoes that: see `Codec.rebuild`."""
    try:
        return is_equal(model, Codec(type(model)).rebuild(encode_value(fields)))
    except (Incomplete, *DECODE_ERRORS):
        return False


def _loads_with_members(model: Any, restored: Any) -> bool:
    """Whether a model's copy has the values of enum members, and details make the two equal."""
    details = details_of(model, restored, classes=Scalars.ALL)
    has_members = details != details_of(model, restored, classes=Scalars.NUMBERS)
    return has_members and is_equal(model, with_details(restored, details))


def _has(machine: StateMachine, name: str) -> bool:
    """Whether the class has a plain method of this name, as opposed to a command or query."""
    found = getattr(type(machine), name, None)
    return found is not None and kind_of(found) is None


def _method(machine: StateMachine, name: str, parameters: int) -> Callable[..., Any]:
    """Return a bound method. Raises `UsageError` if the method has the wrong arity."""
    label = f"{type(machine).__qualname__}.{name}"
    if (method := getattr(machine, name, None)) is None:
        raise UsageError(f"{label} is missing, which a part needs if its owner has its own `snapshot`")
    if inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method):
        raise UsageError(f"{label} cannot be async, because the state must not change while it runs")
    try:
        signature_of(method).bind(*[None] * parameters)
    except TypeError, ValueError:
        wanted = "no argument" if parameters == 0 else "one argument, the state,"
        raise UsageError(f"{label} must take {wanted} in addition to self") from None
    return typing.cast("Callable[..., Any]", method)


def _type_of_state(machine: StateMachine, snapshot: Callable[..., Any], restore: Callable[..., Any]) -> Any:
    """Return the annotation of `restore`'s parameter, or else `snapshot`'s return annotation."""
    given, taken = hints_of(snapshot, machine), hints_of(restore, machine)
    parameter = next(iter(signature_of(restore).parameters))
    return taken.get(parameter, given.get("return", Any))
