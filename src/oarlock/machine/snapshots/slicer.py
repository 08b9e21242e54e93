"""`Slicer`: encodes a large state one slice at a time, to the bytes that it would have in one piece.

Each slice of a container is encoded, and decoded again, in its place in the shell of the state
(`oarlock.machine.snapshots.shells`). So the slicer needs to know nothing about how msgspec or Pydantic encode
the records around it. It checks that the bytes around the container are always the same.
"""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Any, NamedTuple

from msgspec import Raw

from oarlock.machine.encoding.details import Details, add_keys
from oarlock.machine.encoding.encoded import array_header, map_header
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.type_tree import Tree
from oarlock.machine.snapshots.census import Indivisible, Stepwise, steady_items, weight
from oarlock.machine.snapshots.shells import Hole, Path, Shell, alike, at, shell_of, with_value_at
from oarlock.machine.snapshots.slice_check import SliceCheck
from oarlock.machine.snapshots.sliced_state import Slice, SlicedContainer, SlicedState

_PATH_MAX = 16
"""Containers that lie deeper are not sliced, because each slice repeats the way to its container."""
_LONG_MAP = b"\xdf"
_Pieces = list[bytes | SlicedContainer]


class _Place(NamedTuple):
    """Where a value is in the state."""

    path: Path
    state_with: Callable[[Any], Any]
    """Returns a small state that has a value in this place."""
    is_hole: bool = False

    def inside(self, shell: Any, path: Path) -> _Place:
        return _Place(
            (*self.path, *path), lambda value: self.state_with(with_value_at(shell, path, value)), True
        )


class _Encoded(NamedTuple):
    """A value encoded without its large containers, and the containers that belong into its holes."""

    data: bytes
    filled: dict[int, SlicedContainer]
    """By the offset of the one byte that stands for the empty container."""
    details: Details | None

    def between(self, start: int, end: int) -> _Pieces:
        pieces: _Pieces = []
        for offset, container in sorted(self.filled.items()):
            pieces += [self.data[start:offset], container]
            start = offset + 1
        return [*pieces, self.data[start:end]]


class Slicer:
    """Encodes one state. Its methods raise `Indivisible`, and whatever `encode` and `check` raise.

    Args:
        encode: Encodes a state that has only some of the items.
        check: Verifies each slice, or None if the state is only encoded.
    """

    def __init__(self, encode: Callable[[Any], bytes], check: SliceCheck | None, slice_values: int) -> None:
        self._encode, self._check, self._slice_values = encode, check, slice_values

    def value(self, tree: Tree, state: Any) -> Stepwise[SlicedState]:
        """Encode the result of a class's own `snapshot`, without details."""
        shell = shell_of(tree, state, self._slice_values)
        encoded = yield from self._shell(_Place((), lambda value: value), shell)
        return SlicedState(encoded.between(0, len(encoded.data)))

    def attributes(self, tree: Tree, state: dict[str, Any]) -> Stepwise[tuple[SlicedState, Details | None]]:
        """Encode a derived snapshot, in which each attribute can be decoded without the others."""
        slices, inner = [], dict[str | int, Details]()
        for position, (name, value) in enumerate(state.items()):
            shell = shell_of(tree.fields[name][1], value, self._slice_values)
            encoded = yield from self._shell(_Place((1,), partial(with_value_at, {name: None}, (1,))), shell)
            slices.append(Slice(1, encoded.between(len(map_header(1)), len(encoded.data))))
            if encoded.details is not None:
                inner[2 * position + 1] = encoded.details
        whole = SlicedContainer(True, map_header(len(state)), slices)
        return SlicedState([whole]), Details(inner) if inner else None

    def _shell(self, place: _Place, shell: Shell) -> Stepwise[_Encoded]:
        data, details = self._checked(place, shell)
        filled = {}
        yield
        for hole in shell.holes:
            offset, container, inner = yield from self._hole(place.inside(shell.value, hole.path), hole, data)
            filled[offset] = container
            if inner is not None:
                details = _with_inner(details, shell.value, hole.path, inner)
        return _Encoded(data, filled, details)

    def _checked(self, place: _Place, shell: Shell) -> tuple[bytes, Details | None]:
        """Return the encoding of a small state that holds a shell, and the details of the shell."""
        state = place.state_with(shell.value)
        if self._check is None:
            return self._encode(state), None
        if place.is_hole and (proven := self._check.prove(state, place.path, shell)):
            return proven
        data = self._encode(state)
        return data, self._check.verify(state, data, place.path, shell, is_slice=place.is_hole)

    def _hole(self, place: _Place, hole: Hole, empty: bytes) -> Stepwise[tuple[int, SlicedContainer, Any]]:
        """Encode a container. Return its offset in the encoded shell, its slices, and its items' details."""
        is_map = isinstance(hole.container, dict)
        slices, offset, count, has_long_header = [], -1, 0, False
        details, detailed = list[bytes](), 0
        for shell in self._slices(hole, may_nest=len(place.path) < _PATH_MAX):
            encoded, size = (yield from self._shell(place, shell)), len(shell.value)
            if offset < 0:
                offset = _first_difference(empty, encoded.data)
            start, end = _items_in(encoded.data, empty, offset, is_map, size)
            has_long_header |= encoded.data.startswith(_LONG_MAP, offset)
            slices.append(Slice(size, encoded.between(start, end)))
            if encoded.details is not None and (inner := encoded.details.inner):
                shifted = {int(step) + count * (1 + is_map): each for step, each in inner.items()}
                details.append(encode_value(shifted)[len(map_header(len(inner))) :])
                detailed += len(inner)
            count += size
        if offset < 0:
            raise Indivisible
        header = map_header(count) if is_map else array_header(count)
        if has_long_header:  # as the `Tagger` writes a dictionary whose keys have tags
            header = _LONG_MAP + count.to_bytes(4)
        inner_details = Raw(b"".join([map_header(detailed), *details])) if detailed else None
        return offset, SlicedContainer(is_map, header, slices), inner_details

    def _slices(self, hole: Hole, may_nest: bool) -> Iterator[Shell]:
        """Yield the items of a container in small containers. An item that is large comes alone."""
        container, limit = hole.container, self._slice_values
        is_map = isinstance(container, dict)
        left, taken, count = steady_items(container), list[Any](), 1
        while taken := [*taken, *islice(left, max(count - len(taken), 0))]:
            some = alike(container, items := taken[:count])
            values = weight([some], limit)
            if values > limit and len(items) > 1:
                count = len(items) // 2
                continue
            del taken[:count]
            if values > limit and may_nest and not isinstance(container, set | frozenset):
                step = (int(is_map),)
                item = shell_of(hole.item_type, at(some, step), limit)
                holes = [each._replace(path=(*step, *each.path)) for each in item.holes]
                yield Shell(with_value_at(some, step, item.value), holes, item.originals)
            else:
                yield Shell(some, [], [])
            count *= 2 if 2 * values <= limit else 1


def _first_difference(one: bytes, other: bytes) -> int:
    return next((place for place, pair in enumerate(zip(one, other, strict=False)) if pair[0] != pair[1]), 0)


def _items_in(data: bytes, empty: bytes, offset: int, is_map: bool, count: int) -> tuple[int, int]:
    """Return where the items of a slice begin and end. Raises `Indivisible` if anything else has changed."""
    header = map_header if is_map else array_header
    headers = [header(count), _LONG_MAP + count.to_bytes(4)] if is_map else [header(count)]
    before, after = empty[:offset], empty[offset + 1 :]
    if empty.startswith(header(0), offset) and data.endswith(after):
        for each in headers:
            if data.startswith(before + each):
                return offset + len(each), len(data) - len(after)
    raise Indivisible


def _with_inner(details: Details | None, shell: Any, path: Path, inner: Any) -> Details:
    """Add the encoded details of a container's items to the details of the shell around it."""
    details = details or Details()
    if not path:
        details.inner = inner
        return details
    known = details.inner or {}
    known[path[0]] = _with_inner(known.get(path[0]), at(shell, path[:1]), path[1:], inner)
    details.inner = {step: known[step] for step in sorted(known)}
    add_keys(details, shell)
    return details
