"""`StoredDetails`: the `Details` of a large value, which are decoded along with its items."""

from collections.abc import Iterator
from itertools import chain, count
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from oarlock.decoders import msgpack_decoder
from oarlock.machine.encoding.details import Details, decode_details
from oarlock.machine.encoding.encoded import Step, header
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.snapshots import cursor as cursors
from oarlock.machine.snapshots.cursor import Cursor
from oarlock.machine.snapshots.format import SnapshotContent
from oarlock.machine.snapshots.part_details import is_of_items, renumbered

_INNER = encode_value("inner")
_decode_inner = msgpack_decoder(dict[str | int, Details]).decode


class StoredDetails(NamedTuple):
    """The details of one value. Those of the values inside it can be read only once."""

    own: Details
    undecoded: Iterator[tuple[Step, StoredDetails]] | None = None
    """Takes the place of `own.inner`, if that is large."""

    def inner(self) -> Iterator[tuple[Step, StoredDetails]]:
        if self.undecoded is not None:
            return self.undecoded
        return ((step, StoredDetails(each)) for step, each in (self.own.inner or {}).items())

    def whole(self) -> Details:
        if self.undecoded is None:
            return self.own
        return replace(self.own, inner={step: each.whole() for step, each in self.undecoded})


def stored_details(content: SnapshotContent, path: str) -> StoredDetails | None:
    """Do the same as `details_of_part`, for a part that its writer has stored under the same path."""
    if not (batches := content.details.get(path)):
        return None
    first, root = _parse(memoryview(batches[0])), content.types[path][0]
    if root.kind != "array":
        return first
    if not is_of_items(step for step, _ in _parse(memoryview(batches[0])).inner()):
        return first
    numbers = count(1)
    pairs = chain.from_iterable(_parse(memoryview(batch)).inner() for batch in batches)
    items = ((place, StoredDetails(renumbered(each.whole(), numbers))) for place, each in pairs)
    return StoredDetails(Details(), iter([(root.names[-1], StoredDetails(Details(), items))]))


def _parse(data: memoryview) -> StoredDetails:
    if len(data) <= cursors.SLICE_BYTES:
        return StoredDetails(decode_details(data))
    cursor, fields, inner = Cursor([data]), list[bytes](), None
    for _ in range(cursor.enter() // 2):
        if (name := cursor.take()) == _INNER:
            inner = _parse_inner(_next_value(cursor, data))
        else:
            fields += [name, cursor.take()]
    return StoredDetails(decode_details(b"".join([header(len(fields), is_map=True), *fields])), inner)


def _parse_inner(data: memoryview) -> Iterator[tuple[Step, StoredDetails]]:
    cursor = Cursor([data])
    for values, encoded in cursor.slices(cursor.enter(), group=2):
        if encoded is None:
            yield msgspec.msgpack.decode(cursor.take()), _parse(_next_value(cursor, data))
        else:
            for step, each in _decode_inner(header(values, is_map=True) + encoded).items():
                yield step, StoredDetails(each)


def _next_value(cursor: Cursor, data: memoryview) -> memoryview:
    """Read a value of a cursor over `data`, without copying it."""
    start = cursor.position
    cursor.skip()
    return data[start : cursor.position]
