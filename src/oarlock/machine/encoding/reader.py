"""`Reader`: decodes what msgspec cannot decode by itself, and leaves the parts inside it to msgspec.

These are values with tags, the types that msgspec rejects, and stored values that the application's own
validators would now reject or change.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from datetime import datetime
from functools import partial
from itertools import chain, cycle
from typing import Any, Literal, get_origin

import msgspec
from msgspec import Raw, ValidationError

from oarlock.decoders import msgpack_decoder
from oarlock.errors import DECODE_ERRORS
from oarlock.machine.encoding import pydantic_models
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.converters import has_own_converter, sees_all_fields
from oarlock.machine.encoding.copying import deep_copy
from oarlock.machine.encoding.encoded import decode_plain
from oarlock.machine.encoding.equality import is_equal
from oarlock.machine.encoding.losses import (
    ABSENT,
    DESTRUCTIVE,
    Cause,
    LossSearch,
    Versions,
    by_key,
    is_destructive,
)
from oarlock.machine.encoding.places import Place, place_of
from oarlock.machine.encoding.pydantic_models import Incomplete, encode_value, fields_of, from_fields
from oarlock.machine.encoding.records import Style
from oarlock.machine.encoding.renames import with_current_names
from oarlock.machine.encoding.spelling import folded
from oarlock.machine.encoding.tags import COLLECTIONS, LITERALS, TAG, VALUE, named
from oarlock.machine.encoding.type_tree import Kind, Tree, leaves_of, tree_of, why_not_stored

ENCODED_TAG = encode_value(TAG)
_DEPTH_MAX = 200
"""How deep the reader follows types. A value that one member reads must not overflow another one's stack."""
_UNREADABLE = (ValueError, ValidationError, RuntimeError, TypeError)
"""What Pydantic and msgspec raise for data, or for a class, that only a validator can read."""
_ANY = tree_of(Any)
_split = msgpack_decoder(list[Raw]).decode
_decode_plain = msgspec.msgpack.Decoder().decode


class Reader:
    """Decodes one value.

    Args:
        untyped: Whether values under `Any` can have tags.
        verbatim: Whether fields keep their stored values, whatever the application's code does with them.
        model: The model whose fields are being read without its validators. Pydantic has encoded them.
        only_losses: Whether `verbatim` leaves a field alone to which that code has only added something.
        bare: Whether the validators inside the annotations of that model's fields are left out, too.
    """

    def __init__(
        self,
        *,
        untyped: bool = False,
        verbatim: bool = False,
        model: Any = None,
        only_losses: bool = False,
        bare: bool = False,
    ) -> None:
        self._untyped, self._verbatim, self._model = untyped, verbatim, model
        self._only_losses, self._bare = only_losses, bare
        self._depth = 0

    def read(self, tree: Tree, encoded: bytes | Raw, path: str = "$") -> Any:
        """Return a value. Raises what msgspec or a validator would."""
        data = bytes(encoded if self._depth else with_current_names(tree, encoded))
        has_tags = ENCODED_TAG in data and (bool(tree.records) or (self._untyped and tree.has_untyped))
        is_simple = not (has_tags or (self._verbatim and tree.has_code))
        if self._bare and is_simple:
            is_simple = not any(each.metadata or each.kind is Kind.RECORD for each in tree.walk())
        if self._model is not None and (tree.kind is Kind.LEAF or is_simple):
            try:
                return pydantic_models.read_field(tree, _decode_plain(data), self._model)
            except ValueError:
                if tree.kind is Kind.LEAF:
                    raise
        elif tree.native is not None and is_simple:
            return _at(path, tree.native, data)
        if self._depth >= _DEPTH_MAX:
            raise ValidationError("a value with subclasses or unions is nested too deeply")
        self._depth += 1
        try:
            value = _READS[tree.kind](self, tree, data, path)
        finally:
            self._depth -= 1
        _check_length(tree, value, path)
        return value

    def _leaf(self, tree: Tree, data: bytes, path: str) -> Any:
        return _at(path, tree.native or _decode_plain, data)

    def _any(self, tree: Tree, data: bytes, path: str) -> Any:
        plain = _decode_plain(data)
        return _at(path, _untagged, plain) if self._untyped else plain

    def _items(self, tree: Tree, data: bytes, path: str) -> Any:
        parts = _at(path, _split, data)
        trees = tree.inner if tree.kind is Kind.PLACES else tree.inner * len(parts)
        if len(trees) != len(parts):
            raise ValidationError(f"Expected `array` of length {len(trees)}, got {len(parts)} - at `{path}`")
        paths = [f"{path}[{place}]" for place in range(len(parts))]
        return _at(path, tree.cls, list(map(self.read, trees, parts, paths)))

    def _pairs(self, tree: Tree, data: bytes, path: str) -> Any:
        parts = _at(path, split_map, data)
        items = list(map(self.read, tree.inner * (len(parts) // 2), parts, [f"{path}[...]"] * len(parts)))
        plain = _at(path, dict, zip(items[::2], items[1::2], strict=True))
        return defaultdict(None, plain) if tree.cls is defaultdict else tree.cls(plain)

    def _choice(self, tree: Tree, data: bytes, path: str) -> Any:
        name = tag_of(data)
        if name is not None and (own := named(tree, name)) is not None:
            return self._fields(own, data, path, is_tagged=True)
        if not (is_map(data) or is_array(data)):
            return self._scalar(tree, data, path)
        if self._bare and sum(each.kind is not Kind.LEAF for each in tree.inner) > 1:
            with suppress(ValueError):  # Only Pydantic can tell these alternatives apart.
                value = pydantic_models.read_field(tree, _decode_plain(data), self._model)
                chosen = next((each for each in tree.inner if _is_instance(value, each)), None)
                return value if chosen is None else self.read(chosen, data, path)
        found = alternatives_for(tree, data)
        if len(found) == 1:
            return self.read(found[0], data, path)
        if name is not None:
            raise _unknown(tree, name, path)
        if not found:
            raise ValidationError(f"the value is none of {tree.annotation} - at `{path}`")
        first, second = (getattr(each.cls, "__name__", "Any") for each in found[:2])
        raise ValidationError(
            f"a value without a tag could be {first} or {second}: pass an instance, or, if the value was "
            f"stored before the union, make the new class a subclass of the stored one - at `{path}`"
        )

    def _scalar(self, choice: Tree, data: bytes, path: str) -> Any:
        if data == b"\xc0" and any(each.cls is type(None) for each in choice.inner):
            return None
        leaves = [each for each in choice.inner if each.kind is Kind.LEAF and each.cls is not type(None)]
        if len(leaves) == 1:
            return self.read(leaves[0], data, path)
        if "leaves" not in choice.memo:
            choice.memo["leaves"] = tree_of(leaves_of(choice))
        if self._model is not None:
            return pydantic_models.read_field(choice.memo["leaves"], _decode_plain(data), self._model)
        return self._leaf(choice.memo["leaves"], data, path)

    def _record(self, tree: Tree, data: bytes, path: str) -> Any:
        if (name := tag_of(data)) is None:
            return self._fields(tree, data, path, is_tagged=False)
        if (own := named(tree, name)) is None:
            raise _unknown(tree, name, path)
        return self._fields(own, data, path, is_tagged=True)

    def _fields(self, tree: Tree, data: bytes, path: str, *, is_tagged: bool) -> Any:
        if tree.is_model:
            return self._read_model(tree, data, path, is_tagged)
        record, given = tree.record, {}
        for key, part in _at(path, lambda each: list(parts_of(tree, each, is_tagged)), data):
            if key in tree.fields:
                name, inner = tree.fields[key]
                given[name] = self.read(inner, part, f"{path}.{key}")
            elif is_tagged and record.style is Style.TYPED_DICT:
                given[key] = self.read(_ANY, part, f"{path}.{key}")
            elif record.closed or record.style is Style.NAMED_TUPLE:
                raise ValidationError(f"Object contains unknown field `{key}` - at `{path}`")
        if not (self._only_losses and record.has_code):
            return _at(path, lambda each: record.build(each, verbatim=self._verbatim), given)
        return self._keep_record(tree, given, by_key(tree, decode_plain(data)) or {}, path)

    def _keep_record(self, tree: Tree, given: dict[str, Any], stored: dict[str, Any], path: str) -> Any:
        """Build a record. If its code takes something from a field, undo all that it has done to the fields.

        Half of a migration could double an amount, or give it the wrong unit. For the same reason, the code
        may only fill a new field with what it derives from the others.
        """
        record, place = tree.record, place_of(tree)
        # The class's code gets a copy, because it may change a field in place.
        value = _at(path, lambda each: record.build(each, verbatim=True, resets=False), deep_copy(given))
        fields = {
            name: Versions(place.field(tree, key), stored[key], ABSENT, getattr(value, name, ABSENT))
            for key, (name, _) in tree.fields.items()
            if name in given
        }
        if not any(_differs(each, additions=False) for each in fields.values()):
            return value
        if record.has_filled_fields(value, given) and not _only_derives(tree, value, given, ()):
            raise Incomplete
        for name, inner in tree.fields.values():
            if name in given and (inner.records or _differs(fields[name], additions=True)):
                record.assign(value, name, given[name])
        return value

    def _read_model(self, tree: Tree, data: bytes, path: str, is_tagged: bool) -> Any:
        is_root = tree.cls.__pydantic_root_model__
        if not is_tagged and (is_root or not is_map(data)):
            parts: dict[Any, bytes | Raw] = {"root": data} if is_root else {}
        else:
            parts = {key: part for key, part in _fields_in(data) if key != TAG}
        built = {}
        for key, part in parts.items() if is_tagged else ():
            inner = tree.fields[key][1] if key in tree.fields else _ANY
            if next(tags_in(inner, part, untyped=self._untyped), None) is not None:
                built[key] = self._inside(None).read(inner, part, f"{path}.{key}")
        plain = {key: _decode_plain(part) for key, part in parts.items() if key not in built}
        if not parts and not is_tagged:  # The model has a serializer of its own.
            return from_fields(tree.cls, _decode_plain(data))
        if not self._verbatim:
            return pydantic_models.validate(tree.cls, plain, built)
        return self._rebuild_model(tree, plain, built, path)

    def _rebuild_model(self, tree: Tree, plain: dict[str, Any], built: dict[str, Any], path: str) -> Any:
        """Build a model whose fields keep their stored values, whatever its validators do."""

        def read(key: str, *, bare: bool = False) -> Any:
            reader = self._inside(tree.cls, bare=bare)
            return reader.read(tree.fields[key][1], encode_value(plain[key]), f"{path}.{key}")

        # Fields with tags reach the validators as objects, which these may change in place.
        inputs = deep_copy((plain, built)) if built and self._only_losses else (plain, built)
        rejection = None
        try:
            model = pydantic_models.validate(tree.cls, *inputs)
        except MemoryError, RecursionError:
            raise
        except Exception as error:
            model, rejection = pydantic_models.construct(tree.cls, plain, built, read), error
        if model is None:
            raise Incomplete from rejection
        self._reset_fields(tree, model, plain, built.keys(), partial(read, bare=True), rejection)
        if self._only_losses:
            vars(model).update({key: each for key, each in built.items() if key in tree.fields})
        return model

    def _reset_fields(
        self,
        tree: Tree,
        model: Any,
        plain: dict[str, Any],
        built: Collection[str],
        read: Callable[[str], Any],
        rejection: Exception | None,
    ) -> None:
        """Give the fields that validators have changed their stored values. Raises `Incomplete`."""
        fields = _fields_of_model(tree, plain, model, bypassed=rejection is not None)
        keys = [key for key, each in fields.items() if _differs(each, additions=not self._only_losses)]
        if self._only_losses:
            keys = [key for key in keys if not _is_converted(fields[key], plain)]
        linked = []
        if (keys or built) and self._only_losses and sees_all_fields(tree.cls):  # See `_keep_record`.
            if _has_filled_fields(model, {*plain, *built}) and not _only_derives(tree, model, built, plain):
                raise Incomplete
            linked = [
                key
                for key, each in fields.items()
                if each.stored != each.again
                and (not has_own_converter(tree.cls, key) or _differs(each, additions=True))
            ]
        for key in dict.fromkeys([*keys, *linked]):
            with suppress(*_UNREADABLE):
                vars(model)[key] = read(key)
                if not is_destructive(losses_in(_fields_of_model(tree, plain, model, bypassed=True)[key])):
                    continue
            if rejection is not None or key in linked:
                raise Incomplete from rejection
            vars(model)[key] = fields[key].loaded

    def _inside(self, model: Any, *, bare: bool = False) -> Reader:
        """Return the reader for a model's fields: those that Pydantic has encoded, or (None) the others."""
        reader = Reader(
            untyped=self._untyped,
            verbatim=self._verbatim,
            model=model,
            only_losses=self._only_losses,
            bare=bare,
        )
        reader._depth = self._depth + 1
        return reader


_READS: dict[Kind, Callable[[Reader, Tree, bytes, str], Any]] = {
    Kind.LEAF: Reader._leaf,
    Kind.UNTYPED: Reader._any,
    Kind.ITEMS: Reader._items,
    Kind.PLACES: Reader._items,
    Kind.PAIRS: Reader._pairs,
    Kind.CHOICE: Reader._choice,
    Kind.RECORD: Reader._record,
}


def _fields_of_model(
    tree: Tree, stored: dict[str, Any], model: Any, *, bypassed: bool
) -> dict[str, Versions]:
    again, found = by_key(tree, fields_of(model)) or {}, {}
    for key in filter(tree.fields.__contains__, stored):
        place, loaded = place_of(tree).field(tree, key), vars(model).get(key, ABSENT)
        found[key] = Versions(
            place.bypassed() if bypassed else place, stored[key], again.get(key, ABSENT), loaded
        )
    return found


def _differs(field: Versions, *, additions: bool) -> bool:
    causes = (*DESTRUCTIVE, Cause.REORDERED, *([Cause.EXTENDED] if additions else []))
    return any(each.cause in causes for each in losses_in(field))


def _is_converted(field: Versions, stored_model: dict[str, Any]) -> bool:
    """Whether a field only differs because a validator of the whole model converts it."""
    place = field.place.converted_in(stored_model)
    return place is not None and not _differs(field._replace(place=place), additions=False)


def _is_instance(value: Any, tree: Tree) -> bool:
    """Whether a value and its items certainly have a type."""
    if tree.kind is Kind.CHOICE:
        return any(_is_instance(value, each) for each in tree.inner)
    if type(value) is not tree.cls:
        return False
    if tree.kind not in (Kind.ITEMS, Kind.PLACES, Kind.PAIRS):
        return True
    items = chain.from_iterable(value.items()) if tree.kind is Kind.PAIRS else value
    return all(map(_is_instance, items, cycle(tree.inner)))


def _read_bare(place: Place, plain: Any) -> list[Any]:
    found = []
    for tree in place.trees:
        try:
            found.append(Reader(verbatim=True, model=place.model, bare=True).read(tree, encode_value(plain)))
        except Incomplete, RecursionError:  # These say nothing against the type.
            found.append(plain)
        except _UNREADABLE:
            pass
    return found


def _has_filled_fields(model: Any, stored: Collection[str]) -> bool:
    """Whether a model's code has set a field that is not stored."""
    for name, field in type(model).model_fields.items():
        if name not in stored and not field.exclude:
            default = field.get_default(call_default_factory=True, validated_data=vars(model))
            if name in model.__pydantic_fields_set__ or not is_equal(default, vars(model).get(name)):
                return True
    return False


def _only_derives(tree: Tree, value: Any, built: Collection[str], plain: Collection[str]) -> bool:
    """Whether a record's code yields the same record again from what it has left in the stored fields.

    Code that normalizes fields and derives others does. Code that moves data or changes its unit does not.

    Args:
        built, plain: The stored fields that the code gets as objects, and those that it gets as plain data.
    """
    try:
        objects = deep_copy({name: getattr(value, name) for name in built})
        if tree.is_model:
            fields = by_key(tree, fields_of(value)) or {}
            again = pydantic_models.validate(
                tree.cls, {key: fields[key] for key in fields if key in plain}, objects
            )
        else:
            again = tree.record.build(objects, verbatim=True, resets=False)
        first, second = tree.record.read(value), tree.record.read(again)
        return all(is_equal(folded(each), folded(second[key])) for key, each in first.items())
    except MemoryError:
        raise
    except Exception:  # A validator can raise anything.
        return False


losses_in = LossSearch(_read_bare).losses
"""Returns what a loaded value lacks of the stored one."""


def _untagged(value: Any) -> Any:
    """Return the value that plain data with tags stands for, in an untyped place."""
    if type(value) is list:
        return [each if type(each) in ATOMS else _untagged(each) for each in value]
    if type(value) is not dict:
        return value
    if TAG not in value:
        return {key: each if type(each) in ATOMS else _untagged(each) for key, each in value.items()}
    name, inner = value[TAG], value.get(VALUE, "")
    if name == "datetime":  # msgspec's own parser would round an offset to minutes.
        return datetime.fromisoformat(inner)
    if name in LITERALS:
        return msgspec.convert(inner, LITERALS[name])
    if name not in COLLECTIONS:
        raise ValidationError(f"no class {name!r:.100} is known")
    items = _untagged(inner)
    return dict(zip(items[::2], items[1::2], strict=True)) if name == "dict" else COLLECTIONS[name](items)


def _at(path: str, function: Callable[[Any], Any], argument: Any) -> Any:
    """Call a function, and add the place in the whole value to its error, as msgspec does."""
    try:
        return function(argument)
    except (TypeError, ValueError, ValidationError) as error:
        text, _, inner = str(error).partition(" - at `$")
        place = f"{path}{inner.removesuffix('`')}"
        raise ValidationError(text if place == "$" else f"{text} - at `{place}`") from error


def _unknown(tree: Tree, name: str, path: str) -> ValidationError:
    records = [each for each in (tree, *tree.inner) if each.kind is Kind.RECORD]
    if len(classes := [cls for each in records for cls in each.namesakes().get(name, ())]) > 1:
        first, second = (f"{each.__module__}.{each.__qualname__}" for each in classes[:2])
        return ValidationError(f"the tag {name} could mean {first} or {second}: rename the newer class")
    if any(name in each.namesakes() and each.for_class(classes[0]) is None for each in records):
        return ValidationError(f"the subclass {name} cannot be read, because {why_not_stored(classes[0])}")
    return ValidationError(
        f"the annotation has no class {name!r:.100}, and no such subclass is imported - at `{path}`"
    )


def _check_length(tree: Tree, value: Any, path: str) -> None:
    for meta in tree.metadata if tree.kind in (Kind.ITEMS, Kind.PAIRS) else ():
        if isinstance(meta, msgspec.Meta):
            shortest, longest = meta.min_length or 0, meta.max_length
            if len(value) < shortest or (longest is not None and len(value) > longest):
                raise ValidationError(f"the length {len(value)} is out of range - at `{path}`")


def tags_in(tree: Tree, encoded: bytes | Raw, *, untyped: bool = False) -> Iterator[tuple[str, Tree | None]]:
    """Yield the name and the type of each tag. Text that only looks like a tag does not count."""
    left = [(tree, bytes(with_current_names(tree, encoded)))]
    while left:
        tree, data = left.pop()
        if ENCODED_TAG not in data or not (is_map(data) or is_array(data)):
            continue
        if tree.kind is Kind.UNTYPED:
            yield from [("", tree)] * untyped
            continue
        own, name = tree, tag_of(data)
        if name is not None and (
            tree.kind is Kind.RECORD or (tree.kind is Kind.CHOICE and named(tree, name))
        ):
            yield name, (found := named(tree, name))
            if found is None:
                continue
            own = found
        left += [(each, bytes(part)) for each, part in _inside(own, data, name is not None)]


def _inside(tree: Tree, data: bytes, is_tagged: bool) -> list[tuple[Tree, bytes | Raw]]:
    """Return the encoded values directly inside one, with their types, as far as it fits its type."""
    if tree.kind is Kind.CHOICE:
        return [(each, data) for each in alternatives_for(tree, data)[:1]]
    if tree.kind is Kind.RECORD and (is_map(data) or tree.record.by_position):
        try:
            parts = list(parts_of(tree, data, is_tagged))
        except DECODE_ERRORS:
            return []
        return [(tree.fields[key][1], part) for key, part in parts if key in tree.fields]
    if tree.kind is Kind.PAIRS and is_map(data):
        return list(zip(tree.inner * len(data), split_map(data), strict=False))
    if tree.kind in (Kind.ITEMS, Kind.PLACES) and is_array(data):
        items = _split(data)
        return list(zip(tree.inner * (1 if tree.kind is Kind.PLACES else len(items)), items, strict=False))
    return []


def alternatives_for(choice: Tree, data: bytes) -> list[Tree]:
    """Return the alternatives of a union that an encoded array or map without a tag can be."""
    kinds = (Kind.PAIRS,) if is_map(data) else (Kind.ITEMS, Kind.PLACES)
    if containers := [each for each in choice.inner if each.kind in (*kinds, Kind.UNTYPED)]:
        return containers
    records = [
        each
        for each in choice.inner
        if each.kind is Kind.RECORD and each.record.by_position == is_array(data)
    ]
    return [each for each in records if _fits(each, data)] if len(records) > 1 else records


def _fits(tree: Tree, data: bytes) -> bool:
    """Whether a record has exactly these fields and literals. Decoding it could take exponential time."""
    try:
        parts = dict(parts_of(tree, data, False))
        required = {each.key for each in tree.record.fields if each.required}
        if not required <= parts.keys() <= tree.fields.keys():
            return False
        for key, part in parts.items():
            inner = tree.fields[key][1]
            if get_origin(inner.annotation) is Literal and inner.native is not None:
                inner.native(part)
    except DECODE_ERRORS:
        return False
    return True


def parts_of(tree: Tree, data: bytes, is_tagged: bool) -> Iterator[tuple[Any, Raw]]:
    """Yield the stored name and the encoding of each field of a record, without its tags."""
    own_tag = None if is_tagged else tree.record.own_tag
    parts: Any
    if tree.record.by_position and not is_tagged:
        items = _split(data)
        keys = [*(own_tag or ())[:1], *tree.fields]
        parts = zip([*keys, *range(len(keys), len(items))], items, strict=False)
    else:
        parts = _fields_in(data)
    for key, part in parts:
        if own_tag is not None and key == own_tag[0]:
            if _decode_plain(part) != own_tag[1]:
                raise ValidationError(f"Invalid value {_decode_plain(part)!r:.100} of `{key}`")
        elif key != TAG:
            yield tree.record.current_keys.get(key, key), part


def tag_of(data: bytes) -> str | None:
    """Return the tag of an encoded record, which is its first field, or None."""
    start = {0xDE: 3, 0xDF: 5}.get(data[0], 1)
    if not (is_map(data) and data.startswith(ENCODED_TAG, start)):
        return None
    name = _decode_plain(split_map(data)[1])
    return name if type(name) is str else None


def is_map(data: bytes) -> bool:
    return 0x80 <= data[0] <= 0x8F or data[0] in (0xDE, 0xDF)


def is_array(data: bytes) -> bool:
    return 0x90 <= data[0] <= 0x9F or data[0] in (0xDC, 0xDD)


def split_map(data: bytes) -> list[Raw]:
    """Return the alternating keys and values of an encoded map. Its keys may be records."""
    if not is_map(data):
        raise ValidationError("Expected `object`")
    start = {0xDE: 3, 0xDF: 5}.get(data[0], 1)
    count = int.from_bytes(data[1:start]) if start > 1 else data[0] & 0x0F
    return _split(b"\xdd" + (2 * count).to_bytes(4) + data[start:])


def _fields_in(data: bytes) -> Iterator[tuple[Any, Raw]]:
    parts = split_map(data)
    for key, part in zip(parts[::2], parts[1::2], strict=True):
        if is_map(bytes(key)) or is_array(bytes(key)):
            raise ValidationError("Expected `str` as the name of a field")
        yield _decode_plain(key), part
