"""`SliceCheck`: verifies a derived snapshot slice by slice, as strictly as a trial restore of all of it.

Slices can only accept a state. At the first doubt, the state is captured in one piece, which decides.
"""

from collections.abc import Callable
from itertools import chain
from types import SimpleNamespace
from typing import Any

from oarlock.machine.encoding.details import Details, Sharing, details_of, with_details
from oarlock.machine.encoding.former_names import by_former_names
from oarlock.machine.encoding.graph import Comparison, attributes, has_identity, layout
from oarlock.machine.encoding.incremental import is_incremental, own_attributes
from oarlock.machine.encoding.scalar_classes import Scalars
from oarlock.machine.snapshots import verification
from oarlock.machine.snapshots.census import Indivisible
from oarlock.machine.snapshots.exact_slices import ExactSlices
from oarlock.machine.snapshots.methods import SnapshotMethods
from oarlock.machine.snapshots.shells import Path, Shell, at


class NeedsDetails(Indivisible):
    """A slice differs from its decoded copy, which details may correct."""


class StillDiffers(Indivisible):
    """A slice differs from its decoded copy, in a way that details cannot correct."""


class SliceCheck:
    """Compares slices with their decoded copies. Only the copies of shared objects are kept.

    Args:
        decode: Decodes a state as a restore would.
        repeated: The objects that occur more than once in the state machine, by their IDs.
        may_have_details: Whether the feature level has details.
        with_details: Whether to search for details, which is slow.
        tags: Whether the feature level has tags.
        classes: See `details_of`.
    """

    def __init__(
        self,
        methods: SnapshotMethods,
        exact: ExactSlices,
        decode: Callable[[bytes], Any],
        repeated: dict[int, Any],
        *,
        may_have_details: bool,
        with_details: bool,
        tags: bool,
        classes: Scalars,
    ) -> None:
        self._methods, self._decode, self._repeated, self._tags = methods, decode, repeated, tags
        self._may_have_details, self._with_details = may_have_details, with_details
        self._exact, self._classes = exact, classes
        self._sharing = Sharing(repeated, {})
        self._shared: dict[int, Any] = {}
        self._copies: dict[int, Any] = {}
        """The first copy of each repeated object."""
        self._shells: dict[str, Any] = {}
        """The shells of the attributes that have holes."""
        self._decoded: dict[str, Any] = {}

    def prove(self, state: dict[str, Any], path: Path, shell: Shell) -> tuple[bytes, Details | None] | None:
        """Encode a small state, and return the details of its slice too. Return None if it needs `verify`."""
        if (exact := self._exact.for_snapshot(state)) is None:
            return None
        details, objects = exact.proof.details, chain(exact.proof.objects, shell.originals)
        is_shared = bool(self._repeated) and not self._repeated.keys().isdisjoint(map(id, objects))
        # Before feature level 3, members ignore the details of an inherited slot.
        if is_shared or (details is not None and not (self._with_details and self._tags)):
            return None
        return exact.encoded, _details_at(details, path)

    def verify(
        self, state: dict[str, Any], encoded: bytes, path: Path, shell: Shell, *, is_slice: bool
    ) -> Details | None:
        """Check an attribute or a slice at a path in a small state, and return its details.

        Raises `Indivisible`.
        """
        if any(id(each) in self._repeated for each in shell.originals):
            raise Indivisible
        decoded, details = self._decode(encoded), None
        if self._with_details:
            containers = self._methods.codec.is_extended
            details = details_of(
                state,
                decoded,
                containers=containers,
                of_state=True,
                classes=self._classes,
                sharing=self._sharing,
                frozendicts=True,
            )
            if is_slice and (own := _details_at(details, path)) and own.classes:
                raise Indivisible  # The slices of a set have no details of their own.
            decoded = with_details(decoded, details, as_0_3=not self._tags, shared=self._shared)
        copy = at(decoded, path)
        if not is_slice:
            self._add_attribute(next(iter(state)), shell, copy)
        elif isinstance(shell.value, set | frozenset):
            self._compare([set(shell.value)], [set(copy)])
        else:
            # The container itself was compared in the shell around it, where `restore` may have completed it.
            self._compare(_items(shell.value), _items(copy))
        return _details_at(details, path)

    def _add_attribute(self, name: str, shell: Shell, copy: Any) -> None:
        self._decoded[name] = copy
        if shell.holes:
            self._shells[name] = shell.value
            if is_incremental(_stored_attributes(self._methods.machine)[name]):
                self._compare([shell.value], [copy])

    def restore(self, size: int) -> None:
        """Load the shells into a twin, and compare it with the state machine. Raises `Indivisible`."""
        methods = self._methods
        twin, _ = methods.restored_twin(lambda: self._decoded, size)
        ours, theirs = dict(_stored_attributes(methods.machine)), _stored_attributes(twin)
        if twin is None or ours.keys() != theirs.keys() or any(methods.initial.detached()):
            raise Indivisible
        for name, shell in self._shells.items():
            # A battery restores what it is given, as it does if it is a part of `Parts`.
            is_battery = is_incremental(ours[name]) and not own_attributes(ours[name])
            ours[name] = theirs[name] if is_battery else shell
        self._compare([SimpleNamespace(**ours)], [SimpleNamespace(**theirs)])
        machine = methods.machine
        if any(verification.deleted_attributes(type(machine), machine, methods.initial.copy, twin, "")):
            raise Indivisible

    def _compare(self, originals: list[Any], copies: list[Any]) -> None:
        comparison = Comparison(of_state=True)
        differs = bool(comparison.differences(originals, copies)) or self._is_split(comparison)
        lacks_details = comparison.unset_differs or (self._classes and comparison.decimals_differ)
        if (differs or lacks_details) and self._may_have_details and not self._with_details:
            raise NeedsDetails
        if differs:
            raise StillDiffers

    def _is_split(self, comparison: Comparison) -> bool:
        """Whether an object that has to stay shared has had another copy in an earlier slice."""
        for number, copy in comparison.copies_of(self._repeated).items():
            original = self._repeated[number]
            is_second = self._copies.setdefault(number, copy) is not copy
            if is_second and (layout(type(original)).mutable or has_identity(original, copy)):
                return True
        return False


def _stored_attributes(machine: Any) -> dict[str, Any]:
    return by_former_names(type(machine), attributes(machine))


def _details_at(details: Details | None, path: Path) -> Details | None:
    for step in path:
        details = None if details is None or details.inner is None else details.inner.get(step)
    return details


def _items(container: Any) -> list[Any]:
    return [*chain(container, container.values())] if isinstance(container, dict) else [*container]
