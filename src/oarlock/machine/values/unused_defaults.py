"""Leaves out the arguments and fields that another version of a class lacks, if they have their defaults.

Such a value says nothing that its absence would not say. So an edit that only adds a default fails no call,
even where the other version rejects what it does not know. A field only counts as its default if that is a
constant, and has the same encoding, so `False` does not pass for 0.
"""

from collections.abc import Callable
from copy import deepcopy
from datetime import datetime
from functools import partial
from zlib import crc32

from msgspec import Raw
from msgspec.structs import replace

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS
from oarlock.machine.encoding.details import Details
from oarlock.machine.encoding.encoded import Encoded, decode_plain, header, tag_of
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.evolution.compatibility import may_have_written
from oarlock.machine.evolution.nodes import (
    ANY,
    DICTIONARIES,
    Local,
    Node,
    Types,
    field_types,
    inner_types,
    item_values,
    tagged_as,
    values_by_name,
)
from oarlock.machine.evolution.other_versions import translated_shape
from oarlock.machine.values.calls import Call, MethodSignature
from oarlock.machine.values.results import split_result

_CONTAINERS = ("record", "array", "list", "tuple", *DICTIONARIES)
_DEPTH_MAX = 100
"""Nothing is left out below this many levels, so that the stack cannot overflow."""
_decode_time = msgpack_decoder(datetime).decode
_Inner = dict[str | int, Details]
_Below = Callable[[Raw, Node, Node, Details | None], Raw]


def parameters_of(spec: MethodSignature) -> Types:
    """Return a method's `parameter_types`, with `Local.is_default`. No schema has those defaults."""
    spec.parameter_types[0].local = Local(is_default=partial(_is_default_argument, spec))
    return spec.parameter_types


def _is_default_argument(spec: MethodSignature, place: int, raw: Raw, details: Details | None) -> bool:
    if not spec.accepts(place) or place >= len(spec.names):
        return False
    try:
        passed = spec._gates[place].pass_(spec.signature.parameters[spec.names[place]].default)
    except Exception:  # A default can be any object, and a validator can raise anything.
        return False
    return (passed.encoded, passed.details) == (bytes(raw), details)


def call_without_defaults(call: Call, reader: Types, writer: Types) -> Call:
    """Return a call without the defaults that a reader's parameters would reject, or else the call itself.

    Args:
        writer: The result of `parameters_of`.
    """
    if reader == writer:
        return call
    ours, theirs = writer[0], reader[0]
    known = max((count for count, name in enumerate(ours.names, 1) if name in theirs.names), default=0)
    call = without_last_defaults(call, ours, max(known, len(theirs.names)))
    if not any(each.closed for each in reader[1:]):
        return call
    pruner, arguments, details = _Pruner(reader, writer), [*call.arguments], deepcopy(call.details)
    by_place = dict(enumerate(details or ()))
    for place, (meant, node) in enumerate(zip(ours.inner, theirs.inner, strict=False)):
        if place < len(arguments):
            arguments[place] = pruner.prune(
                arguments[place], writer[meant], reader[node], by_place.get(place)
            )
    if arguments == call.arguments:
        return call
    # With the writer's shape, a call promises to have every field.
    shape = translated_shape(writer) if call.shape == checksum(writer) else call.shape
    return replace(call, arguments=arguments, details=details, shape=shape)


def without_last_defaults(call: Call, parameters: Node, count_min: int) -> Call:
    """Return a call without those of its last arguments that are their defaults, or else the call itself."""
    count, details = len(call.arguments), dict(enumerate(call.details or ()))
    while count > max(count_min, 0) and parameters.local.is_default(
        count - 1, call.arguments[count - 1], details.get(count - 1)
    ):
        count -= 1
    if count == len(call.arguments):
        return call
    kept = (call.details or [])[:count]
    return replace(call, arguments=call.arguments[:count], details=kept if any(kept) else None)


def result_without_defaults(result: bytes, reader: Types, writer: Types) -> bytes:
    """Return an encoded result without the defaults that a reader would reject, or else the result itself."""
    if not (result and any(each.closed for each in reader)) or reader == writer:
        return result
    encoded, details = split_result(result)
    pruned = bytes(_Pruner(reader, writer).prune(Raw(encoded), writer[0], reader[0], details))
    if pruned == encoded:
        return result
    if details is None:
        return pruned
    return result[:1] + encode_value((Raw(pruned), replace(details, tagged=details.tagged and pruned)))


class _Pruner:
    """Walks an encoded value along the writer's type, `meant`, and the reader's, `node`.

    It removes the details of each field that it leaves out, in place.
    """

    def __init__(self, reader: Types, writer: Types) -> None:
        self._reader, self._writer = reader, writer

    def prune(self, raw: Raw, meant: Node, node: Node, details: Details | None) -> Raw:
        return self._value(raw, meant, node, details, False, 0)

    def _value(
        self, raw: Raw, meant: Node, node: Node, details: Details | None, is_closed: bool, depth: int
    ) -> Raw:
        if not Encoded.is_container(raw) or depth > _DEPTH_MAX:
            return raw
        meant, node = self._records_or_containers(raw, meant, node)
        if meant is ANY or node is ANY:
            return raw
        stored, inner = Encoded(raw), (details and details.inner) or {}
        below = partial(self._value, is_closed=is_closed or (node.closed and stored.is_map), depth=depth + 1)
        if meant.kind == node.kind == "record" and stored.is_map:
            # Pydantic applies a model's `extra="forbid"` to the dataclasses inside it, too.
            items = self._fields(stored, meant, node, inner, below, is_closed or node.closed)
        elif meant.kind == node.kind == "array" and stored.is_array:
            items = self._places(stored, meant, node, inner, below)
        elif meant.kind == node.kind and not meant.names and _goes_by_position(details):
            types = inner_types(meant, self._writer), inner_types(node, self._reader)
            found = enumerate(item_values(stored.items, *types))
            items = [below(*each, inner.get(position)) for position, each in found]
        else:
            return raw
        if items == stored.items:
            return raw
        return Raw(b"".join([header(len(items), is_map=stored.is_map), *map(bytes, items)]))

    def _records_or_containers(self, raw: Raw, meant: Node, node: Node) -> tuple[Node, Node]:
        """Return the two types that a value has within unions and subclasses. `ANY` stands for a doubt."""
        written, read = _options(meant, self._writer), _options(node, self._reader)
        if tag := tag_of(raw):
            written, read = _tagged(tag, written, self._writer), _tagged(tag, read, self._reader)
        if len(written) == len(read) == 1:
            return written[0], read[0]
        if len(written) > 1:
            value = decode_plain(raw)
            written = [each for each in written if may_have_written(each, value, self._writer)]
            complete = [each for each in written if each.kind == "record" and {*each.names} == {*value}]
            written = complete or written
        if len(written) != 1:
            return ANY, ANY
        # Without its own fields, a class that the reader lacks could pass for another one.
        read = [each for each in read if (each.kind, each.label) == (written[0].kind, written[0].label)]
        return written[0], read[0] if len(read) == 1 else ANY

    def _fields(
        self, stored: Encoded, meant: Node, node: Node, inner: _Inner, below: _Below, is_closed: bool
    ) -> list[Raw]:
        ours, theirs = field_types(meant, self._writer), field_types(node, self._reader)
        items: list[Raw | None] = [*stored.items]
        steps = {each.key or step: step for step, each in inner.items()}
        for name, position in stored.names.items():
            value, own = stored.items[position], node.local.aliases.get(name, name)
            if own in theirs:
                items[position] = below(
                    value, ours.get(name, ANY), theirs[own], inner.get(steps.get(name, ""))
                )
            elif is_closed and _is_default(name, value, meant):
                items[position - 1] = items[position] = None
                inner.pop(steps.get(name, ""), None)
        return [each for each in items if each is not None]

    def _places(self, stored: Encoded, meant: Node, node: Node, inner: _Inner, below: _Below) -> list[Raw]:
        items, steps = [*stored.items], {each.key or step: step for step, each in inner.items()}
        while node.closed and len(node.names) < len(items) <= len(meant.names):
            if (name := meant.names[len(items) - 1]) in node.names or not _is_default(name, items[-1], meant):
                break
            items.pop()
            inner.pop(steps.get(name, ""), None)
        for place, name in enumerate(meant.names[: len(items)]):
            if name in node.names:
                types = self._writer[meant.inner[place]], self._reader[node.inner[node.names.index(name)]]
                items[place] = below(items[place], *types, inner.get(steps.get(name, "")))
        return items


def _goes_by_position(details: Details | None) -> bool:
    """Whether the details of a container's items have the positions that these have in the encoding."""
    return details is None or (not details.order and all(type(step) is int for step in details.inner or ()))


def _options(node: Node, types: Types) -> list[Node]:
    """Return the records and containers that a type may be, also behind one that only Pydantic knows."""
    found: list[Node] = []
    left, seen = [node], set[int]()
    while left:
        each = left.pop()
        inner = each.inner if each.kind == "union" else [each.inside] if each.inside else []
        left += [types[place] for place in inner if place not in seen]
        seen.update(inner)
        if not inner and each.kind in (*_CONTAINERS, "any"):
            found.append(ANY if each.kind == "any" else each)
    return found


def _tagged(tag: str, options: list[Node], types: Types) -> list[Node]:
    named = (found for each in options if (found := tagged_as(tag, each, types)) is not None)
    return _options(next(named, ANY), types)


def _is_default(name: str, value: Raw, meant: Node) -> bool:
    encoded, sums = bytes(value), values_by_name(meant).get(name, ())
    if crc32(encoded) in sums or meant.local.wrapped.get(name) == encoded:
        return True
    if not (sums and encoded.endswith(b"Z")):
        return False
    try:  # A model writes a time in UTC as a text, but the checksum is that of a timestamp.
        return checksum(_decode_time(encoded)) in sums
    except DECODE_ERRORS:
        return False
