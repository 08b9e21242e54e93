"""Decodes a large snapshot as a stream, in a worker thread.

The types and the details of a state are stored after it, so the snapshot is read twice: `read_outline` skips
the state, and `StateStream` then decodes it. The large batteries are restored in the thread as well, into
stand-by objects whose attributes the real ones take over. The state machine itself is not touched.
"""

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.machine.built_in.deadlines import Deadlines
from oarlock.machine.built_in.extensions import (
    PreparedExtensions,
    StoredExtensions,
    codec_of_keys,
    load_deadlines,
)
from oarlock.machine.declare import hooks_of
from oarlock.machine.encoding.encoded import header
from oarlock.machine.encoding.former_names import by_former_names, current_name
from oarlock.machine.encoding.graph import attributes
from oarlock.machine.encoding.incremental import is_incremental
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.evolution.translation import Translation
from oarlock.machine.parts import Parts
from oarlock.machine.snapshots.cursor import Cursor
from oarlock.machine.snapshots.format import SnapshotContent
from oarlock.machine.snapshots.initial import machines_in
from oarlock.machine.snapshots.methods import SnapshotMethods
from oarlock.machine.snapshots.slice_decoder import NeedsOnePiece, Route, SliceDecoder
from oarlock.machine.snapshots.stored_details import stored_details

_STATE, _TYPES, _DETAILS = map(SnapshotContent.__struct_fields__.index, ("state", "types", "details"))
_decode_content = msgpack_decoder(SnapshotContent).decode
_decode_name = msgpack_decoder(str).decode


def read_outline(chunks: Iterable[bytes]) -> SnapshotContent:
    """Decode all of a snapshot but its state. Raises `NeedsOnePiece` if it is too old to have types."""
    cursor = Cursor(chunks)
    if not cursor.at_array or (count := cursor.enter()) <= _TYPES:
        raise NeedsOnePiece
    fields, details = [header(count, is_map=False)], dict[str, list[msgspec.Raw]]()
    for place in range(count):
        if place == _STATE:
            cursor.skip()
            fields.append(encode_value(None))
        elif place == _DETAILS:
            for _ in range(cursor.enter() // 2):
                path = _decode_name(cursor.take())
                details[path] = [msgspec.Raw(cursor.take()) for _ in range(cursor.enter())]
            fields.append(encode_value({}))
        else:
            fields.append(cursor.take())
    if cursor.peek(1):
        raise NeedsOnePiece
    return msgspec.structs.replace(_decode_content(b"".join(fields)), details=details)


class StateStream:
    """Decodes the state in the chunks of a snapshot. Any exception means that it has to be done in one piece.

    Attributes:
        batteries: The stand-by objects, by the attributes that lead to their batteries.
    """

    def __init__(self, methods: SnapshotMethods, content: SnapshotContent, chunks: Iterable[bytes]) -> None:
        self._root, self._content = methods, content
        self._drop = methods.dropping(content.version, content.defaults)
        self._cursor = Cursor(chunks)
        self.batteries: dict[Route, Any] = {}

    def read(self) -> Any:
        self._cursor.enter()
        for _ in range(_STATE):
            self._cursor.skip()
        return self._state(self._root, is_plain=True)

    def _state(self, methods: SnapshotMethods, is_plain: bool) -> Any:
        """Decode a state. It `is_plain` if no `restore` of the application gets to see it."""
        if not methods.parts:
            return self._own_state(methods, is_plain)
        if not self._cursor.at_map:
            raise NeedsOnePiece
        has_plain_restore = type(methods.machine).restore is Parts.restore  # type: ignore[attr-defined]
        states = {}
        for _ in range(self._cursor.enter() // 2):
            if (name := _decode_name(self._cursor.take())) in methods.parts:
                states[name] = self._state(methods.parts[name], is_plain and has_plain_restore)
            else:
                self._drop(name, msgspec.Raw(self._cursor.take()))
        return {
            name: states[name] if name in states else _blank_state(part)
            for name, part in methods.parts.items()
            if name in states or has_plain_restore
        }

    def _own_state(self, methods: SnapshotMethods, is_plain: bool) -> Any:
        ours, written = methods.schema.types, self._content.types.get(methods.path)
        if written is None or Translation(ours, written, replicated=True).is_needed:
            raise NeedsOnePiece
        owner = tuple(filter(None, methods.path.split(".")))
        consumers = {
            route: partial(self._stand_by, (*owner, *route), battery)
            for route, battery in (_batteries_of(methods) if is_plain else ())
        }
        retired = methods.declared.retired_at(self._content.version)
        keeps = self._content.overrules_validators and not methods.has_own_restore
        decoder = SliceDecoder(self._cursor, self._drop, written, retired, dict(consumers), keeps=keeps)
        state = decoder.read(methods.codec.tree, stored_details(self._content, methods.path), ())
        methods.codec.has_skipped_validators |= decoder.has_skipped_validators
        return state

    def _stand_by(self, route: Route, battery: Any, state: Any) -> None:
        """Restore a battery's state into an object that has only the attributes that `restore` sets."""
        built_in = next(base for base in type(battery).__mro__ if "_freeze" in vars(base))
        self.batteries[route] = object.__new__(built_in)
        self.batteries[route].restore(state)

    def extensions(self) -> StoredExtensions | None:
        """After `read`, return the locks and TTLs, of which those of the stand-by objects are loaded."""
        stored, machine = self._content.extensions, self._root.machine
        if stored is None or any(hooks_of(type(each)) for each in machines_in(machine)):
            return stored  # A hook may change the keys before the TTLs are installed.
        loaded: dict[str, Deadlines] = {}
        for route, stand_by in self.batteries.items():
            if (prefix := "".join(f"{name}." for name in route)) in stored.deadlines:
                keys, times = stored.deadlines[prefix]
                decoded = _keys_of(battery_at(machine, route), keys)
                loaded[prefix] = load_deadlines(lambda each=stand_by: each, decoded, times)  # type: ignore[misc]
        return PreparedExtensions(*msgspec.structs.astuple(stored), loaded=loaded)


def battery_at(machine: Any, route: Route) -> Any:
    for name in route:
        machine = getattr(machine, current_name(type(machine), name))
    return machine


def _batteries_of(methods: SnapshotMethods) -> list[tuple[Route, Any]]:
    if methods.incremental:
        return [((), methods.machine)]
    own = by_former_names(type(methods.machine), attributes(methods.machine)) if methods.is_derived else {}
    return [((name,), each) for name, each in own.items() if is_incremental(each)]


def _blank_state(methods: SnapshotMethods) -> Any:
    if methods.parts:
        return {name: _blank_state(part) for name, part in methods.parts.items()}
    return methods.codec.load(methods.blank)


def _keys_of(battery: Any, encoded: msgspec.Raw) -> Iterator[Any]:
    codec, cursor = codec_of_keys(battery), Cursor([memoryview(encoded)])
    for count, data in cursor.slices(cursor.enter()):
        yield from codec.load(header(count, is_map=False) + (cursor.take() if data is None else data))
