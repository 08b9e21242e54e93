"""Captures a large state in slices, if that has the same outcome as capturing it in one piece."""

from collections.abc import Callable
from functools import partial
from typing import Any

from oarlock.machine.analysis.contents import package_of
from oarlock.machine.declare import hooks_of
from oarlock.machine.encoding.details import Details
from oarlock.machine.encoding.former_names import by_former_names
from oarlock.machine.encoding.graph import attributes
from oarlock.machine.encoding.incremental import is_incremental
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.snapshots import verification
from oarlock.machine.snapshots.census import Indivisible, Stepwise, repeated_objects
from oarlock.machine.snapshots.exact_slices import ExactSlices
from oarlock.machine.snapshots.initial import machines_in
from oarlock.machine.snapshots.methods import LosesZones, SnapshotMethods
from oarlock.machine.snapshots.reader import StateReader
from oarlock.machine.snapshots.slice_check import NeedsDetails, SliceCheck, StillDiffers
from oarlock.machine.snapshots.sliced_state import SlicedState
from oarlock.machine.snapshots.slicer import Slicer
from oarlock.machine.snapshots.state_capture import Inspection, ignore_drop

_Sliced = tuple[SlicedState, Details | None]


def has_own_methods(machine: Any) -> bool:
    """Whether a capture calls a `snapshot`, a `restore` or a hook that the application has written."""
    for each in machines_in(machine):
        methods = [getattr(type(each), name, None) for name in ("snapshot", "restore")]
        packages = {package_of(getattr(method, "__module__", "")) for method in methods if method is not None}
        if hooks_of(type(each)) or packages - {"oarlock"}:
            return True
    return False


def in_slices(
    reader: StateReader, state: Any, inspection: Inspection, slice_values: int
) -> Stepwise[_Sliced | None]:
    """Encode a state, and verify it if that is for a snapshot. Return None if it needs one piece."""
    methods = reader.methods
    try:
        if inspection.drop is None:
            work = partial(_for_checksums, methods, state, inspection.tags, slice_values)
        else:
            repeated = yield from _repeated_in(methods, state, slice_values)
            work = partial(_for_snapshot, reader, state, inspection, slice_values, repeated)
        try:
            return (yield from work(methods.has_dates))
        except LosesZones:  # Either all datetimes of a state are stored as text, or none is.
            return (yield from work(False))
    except MemoryError:
        raise
    except Exception:  # The capture in one piece reports it, if it is an error of the state.
        return None


def _for_checksums(
    methods: SnapshotMethods, state: Any, tags: bool, slice_values: int, zones: bool
) -> Stepwise[_Sliced]:
    exact, has_decimals = ExactSlices(methods, zones), methods.schema.has_decimals

    def encode(some: Any) -> bytes:
        # Only dates and decimals need the round trip that a proof saves.
        if (zones or has_decimals) and (proven := exact.for_checksums(some, as_text=not has_decimals)):
            return proven
        encoded = methods.encode_slice(some, tags=tags, zones=zones, loadable=False)
        if not has_decimals:
            return encoded
        return encode_value(methods.codec.tagged(methods.codec.load(encoded), tags=tags))

    slicer = Slicer(encode, None, slice_values)
    if methods.is_derived:
        return (yield from slicer.attributes(methods.codec.tree, state))
    return (yield from slicer.value(methods.codec.tree, state)), None


def _repeated_in(methods: SnapshotMethods, state: Any, step: int) -> Stepwise[dict[int, Any]]:
    # The application's code in a restore has to see all of the state, and so has a cached property.
    if methods.derived is None or has_own_methods(methods.machine) or methods.derived.has_filled_properties():
        raise Indivisible
    own = by_former_names(type(methods.machine), attributes(methods.machine))
    unstored = [each for name, each in own.items() if name not in state]
    unstored += [verification.own_state(each) for each in own.values() if is_incremental(each)]
    return (yield from repeated_objects([*state.values(), *unstored], methods.machine, step))


def _for_snapshot(
    reader: StateReader,
    state: Any,
    inspection: Inspection,
    slice_values: int,
    repeated: dict[int, Any],
    zones: bool,
) -> Stepwise[_Sliced]:
    methods, tags = reader.methods, inspection.tags
    encode: Callable[[Any], bytes] = partial(methods.encode_slice, tags=tags, zones=zones)

    def decode(encoded: bytes) -> Any:
        if not tags and methods.codec.tree.has_code:
            methods.codec.decode(encoded)  # Oarlock 0.3 could not load a value that a validator rejects.
        return reader.decode_state(encoded, inspection.drop or ignore_drop)

    def attempt(with_details: bool, decode: Callable[[bytes], Any] = decode) -> Stepwise[_Sliced]:
        check = SliceCheck(
            methods,
            ExactSlices(methods, zones),
            decode,
            repeated,
            may_have_details=inspection.detailed,
            with_details=with_details,
            tags=tags,
            classes=inspection.classes,
        )
        sliced, details = yield from Slicer(encode, check, slice_values).attributes(methods.codec.tree, state)
        check.restore(sliced.size())
        return sliced, details

    try:
        return (yield from attempt(False))
    except NeedsDetails:
        pass  # The traceback holds the slices of the first attempt until this block ends.
    try:
        return (yield from attempt(True))
    except StillDiffers:
        if not (inspection.exact and methods.codec.has_code):
            raise
    return (yield from attempt(True, reader.decode_kept))
