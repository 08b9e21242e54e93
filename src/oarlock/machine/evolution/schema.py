"""`Schema`: describes an annotation by name, for `oarlock.machine.evolution.compatibility`."""

import enum
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from copy import deepcopy
from dataclasses import is_dataclass
from decimal import Decimal
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, get_args, get_origin
from zlib import crc32

import msgspec
from msgspec import inspect as types
from msgspec.structs import replace

from oarlock.machine.annotations import swapped
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.converters import has_converter
from oarlock.machine.encoding.former_names import former_names
from oarlock.machine.encoding.model_fields import annotation_of, metadata_of
from oarlock.machine.encoding.pydantic_models import encode_value, is_model, is_serialized
from oarlock.machine.encoding.renames import encode_default
from oarlock.machine.encoding.stand_in_records import native_info
from oarlock.machine.encoding.type_info import info_of
from oarlock.machine.encoding.type_tree import Kind, Tree, subclass_trees, tree_of, with_subclasses
from oarlock.machine.encoding.unordered_checksum import Defaults, checksum
from oarlock.machine.evolution.compatibility import Problem, mismatches
from oarlock.machine.evolution.known_fields import has_only_known_fields
from oarlock.machine.evolution.nodes import Local, Misreading, Node, Types, is_listed
from oarlock.machine.evolution.swapped_aliases import mark, misreading_of
from oarlock.machine.evolution.wrapped_defaults import is_wrapped, plain_default

_RECORDS = (types.StructType, types.DataclassType, types.TypedDictType, types.NamedTupleType)
_CONSTRAINTS = ("ge", "gt", "le", "lt", "multiple_of", "pattern", "min_length", "max_length", "tz")
_VARYING = frozenset(
    [
        "__next__",
        "choice",
        "getpid",
        "monotonic",
        "next",
        "now",
        "randint",
        "random",
        "time",
        "time_ns",
        "today",
        "token_bytes",
        "token_hex",
        "token_urlsafe",
        "urandom",
        "utcnow",
        "uuid1",
        "uuid4",
        "uuid7",
        "ObjectId",
        "ULID",
    ]
)
"""The names by which a default factory is known to return another value each time.

This list is a stored format, unlike that of `oarlock.machine.analysis.source_names`: a name more or less
changes `Node.fresh`, and so the schema and its checksum, for a class that nobody has edited.
"""


class Schema:
    """The structure of the values that match an annotation.

    Args:
        subclasses: Whether `types` also describes the loaded subclasses that a tag can name, or which ones.
        insides: Whether it has `Node.inside`, which Oarlock 0.5 lacks.
        marks: Whether it has `Local.misreadings`.

    Attributes:
        types: The description that is stored and announced.
        described: The classes with fields that values may contain, apart from those that only Pydantic knows.
        classes: The same, with those in a model's field that only an alias constrains.
        has_details: Whether values usually have details (`oarlock.machine.encoding.details`).
        validates: Whether decoding runs the application's code, or checks constraints that `types` omits.
        shape: A checksum of the structure. Checksums of two values are comparable only if their schemas have
            the same `shape`.
        defaults: The default values of all fields.
        own_defaults: The same, without the fields of subclasses.
        optional: The default values of the fields that may be missing from an encoding. Two equal dataclass
            instances can have different encodings, because msgspec omits some fields unless they were set.
        converts: Whether decoding may change how a value is encoded, for example from 0 to 0.0.
        has_decimals: Whether decoding may turn a number into a string.
        ordered: Whether equal values have the same encoding in every process. Sets do not.
    """

    def __init__(
        self,
        annotation: Any,
        *,
        subclasses: bool | Collection[type] = False,
        insides: bool = True,
        marks: bool = True,
    ) -> None:
        self.defaults: Defaults = {}
        self.optional: Defaults = {}
        self.converts = self.has_decimals = self.has_details = self.validates = False
        self.ordered = True
        self.types: Types = []
        self._records: dict[Any, int] = {}
        self._subclasses = subclasses
        self._opaque: list[tuple[Node, Any, str]] = []
        """The types that only Pydantic knows, each with its model and its field, or "" for all of it."""
        tree = tree_of(annotation)
        outside = {each.cls for each in tree.walk(into_models=False)}
        self._in_models = {each.cls for each in tree.records} - outside
        """The classes that only Pydantic builds."""
        self.shape = crc32(self._visit(info_of(tree), Node("")).encode())
        self.has_details |= tree.native is None
        self.own_defaults = deepcopy(self.defaults) if subclasses else self.defaults
        if subclasses:
            self._add_subclasses(tree)
        self.described: list[type] = [getattr(each, "__origin__", each) for each in self._records]
        self.classes = [*dict.fromkeys([*self.described, *self._behind_aliases()])]
        if insides and self._opaque:
            self._add_insides(tree)
        for misreading in _misreadings() if marks else ():
            mark(self.types, misreading)

    def _behind_aliases(self) -> Iterator[type]:  # compat-data: 0.11
        """Yield the classes in the fields that only an alias constrains. Their code counts for checksums."""
        for _, model, name in self._opaque:
            if name and not (field := model.model_fields[name]).metadata and metadata_of(field):
                tree = _field_tree(model, name)
                yield from (
                    each.cls for each in (with_subclasses(tree) if self._subclasses else tree.records)
                )

    def _add_insides(self, tree: Tree) -> None:
        """Set each `Node.inside`. That changes neither checksums, nor the positions of the other types."""
        kept = deepcopy(self.optional), self.converts, self.has_decimals, self.ordered
        before = {name: len(sums) for name, sums in self.defaults.items()}
        places: dict[tuple[Any, str], int] = {}
        for node, model, name in self._opaque:  # The list grows, so the inner ones get their turn, too.
            if (model, name) not in places:
                start = len(self.types)
                places[model, name] = self._visit_inside(model, name)
                if self._subclasses and len(self.types) > start:
                    self._add_subclasses(tree, start)
            node.inside = places[model, name]
        self.optional, self.converts, self.has_decimals, self.ordered = kept
        if self.own_defaults is not self.defaults:
            for name, sums in self.defaults.items():
                if added := sums[before.get(name, 0) :]:
                    self.own_defaults.setdefault(name, []).extend(added)

    def _visit_inside(self, model: Any, name: str) -> int:
        """Describe a field of a model, or all of it. Return its position, or 0 if no field can be lost."""
        holder = Node("")
        if name or model.__pydantic_root_model__:
            if not _has_plain_records(model, name or "root"):
                return 0
            with suppress(TypeError, NameError, RecursionError):  # Only Pydantic knows a part of the type.
                self._visit(info_of(_field_tree(model, name or "root")), holder)
        elif not is_serialized(model, ""):
            # This model keeps its own unknown fields. Those of a closed record do not count as dropped.
            holder.inner.append(len(self.types))
            self.types.append(node := Node("record", label=model.__name__, closed=True))
            self._visit_fields(model, node)
        return next(iter(holder.inner), 0)

    def _visit_fields(self, model: Any, node: Node) -> None:
        for name in model.model_fields:
            node.names.append(former_names(model).get(name, name))
            node.values.append([])
            self._visit(types.AnyType(), node)
            self._opaque.append((self.types[-1], model, name))

    def _add_subclasses(self, tree: Tree, start: int = 0) -> None:
        """Describe the subclasses. They do not change checksums, because each process may load others."""
        kept = deepcopy(self.optional), self.converts, self.has_decimals, self.ordered
        known = len(self._records)
        records = {each.cls: each for each in with_subclasses(tree)}
        classes: dict[int, Any] = {}
        for place, node in enumerate(self.types):  # The list grows, so the subclasses get their turn, too.
            if len(classes) != len(self._records):
                classes = {at: each for each, at in self._records.items()}
            if place < start or (cls := classes.get(place)) is None:
                continue
            # The subclasses of a generic class depend on its type arguments.
            record = records[cls] if get_origin(cls) is None and cls in records else tree_of(cls)
            for each in self._subclasses_of(record):
                self._visit(info_of(each), holder := Node(""))
                node.subclasses += holder.inner
        self.optional, self.converts, self.has_decimals, self.ordered = kept
        if len(self._records) > known:
            self.defaults = {name: [*dict.fromkeys(sums)] for name, sums in self.defaults.items()}

    def _subclasses_of(self, tree: Tree) -> list[Tree]:
        """Return the subclasses of a record that this schema describes."""
        wanted = self._subclasses
        found = subclass_trees(tree) if wanted and tree.kind is Kind.RECORD else []
        return [each for each in found if isinstance(wanted, bool) or each.cls in wanted]

    def _hidden_enums(self, fields: list[tuple[str, Tree]]) -> list[Node]:
        """Return the enums in some types, each of which comes with the name of its field, or ""."""
        places: dict[type, dict[str, None]] = {}
        left, seen = fields[::-1], set[tuple[str, Any]]()
        while left:
            place, tree = left.pop()
            if tree.kind is Kind.LEAF:
                for cls in (tree.cls, *map(type, get_args(tree.annotation))):
                    if isinstance(cls, type) and issubclass(cls, enum.Enum):
                        places.setdefault(cls, {})[place] = None
            elif tree.kind is not Kind.RECORD:
                left += [(place, each) for each in reversed(tree.inner)]
            elif (key := (place, (tree.cls, repr(tree.annotation)))) not in seen:
                seen.add(key)
                left += [(place, each) for each in self._subclasses_of(tree)]
                left += reversed(_fields_with_places(tree, place))
        found = [
            replace(_node(types.EnumType(cls)), places=[] if [*names] == [""] else [*names])
            for cls, names in places.items()
        ]
        return [each for each in found if each.names]

    @property
    def has_fields(self) -> bool:
        """Whether values may contain objects with fields."""
        return bool(self._records)

    def unknown_fields(
        self, encoded: bytes | msgspec.Raw, retired: Collection[str] = ()
    ) -> Iterator[tuple[str, Any]]:
        """Yield the name and plain value of each field that decoding would drop, unless it is retired."""
        if not self._records or has_only_known_fields(encoded, self.types):
            return
        for each in mismatches(encoded, self.types):
            if each.problem is Problem.DROPPED and not is_listed(retired, each.label, each.field):
                yield each.field, each.value

    def _visit(self, info: Any, outer: Node) -> str:
        """Add a type to `types`, inside `outer`. Return the text for `shape`, which never changes."""
        if isinstance(info, types.Metadata):
            return self._visit(info.type, outer)
        cls: Any = getattr(info, "cls", None)
        outer.inner.append(self._records.get(cls, len(self.types)))
        if cls in self._records:
            return "again"
        self.types.append(node := _node(info))
        self.converts |= isinstance(info, types.FloatType | types.DecimalType)
        self.has_decimals |= isinstance(info, types.DecimalType)
        has_code = is_model(cls) or hasattr(cls, "__post_init__")
        self.has_details |= has_code or isinstance(info, types.DateTimeType)
        self.validates |= has_code or any(getattr(info, name, None) is not None for name in _CONSTRAINTS)
        if isinstance(info, types.AnyType | types.CustomType | types.SetType | types.FrozenSetType):
            self.ordered = False
        if isinstance(info, _RECORDS):
            return self._visit_record(info, node, info.fields)
        if isinstance(info, types.CustomType) and is_model(cls) and _has_plain_fields(cls):
            return self._visit_model(info, node)
        if is_model(cls):
            subclasses = [
                pair for each in self._subclasses_of(tree_of(cls)) for pair in _plain_fields(each.cls)
            ]
            node.hidden = self._hidden_enums([*_plain_fields(cls), *subclasses])
            self._opaque.append((node, cls, ""))
        inner = [getattr(info, name, None) for name in ("key_type", "value_type", "item_type")]
        inner += [*getattr(info, "item_types", ()), *getattr(info, "types", ())]
        shapes = [self._visit(each, node) for each in inner if each is not None]
        return f"{type(info).__name__}[{','.join(shapes)}]"

    def _visit_model(self, info: Any, node: Node) -> str:
        cls = info.cls
        node.closed = cls.model_config.get("extra") == "forbid"
        shape = self._visit_record(info, node, _model_fields(cls))
        for name, place in zip(cls.model_fields, node.inner, strict=True):
            if self.types[place].kind in ("any", "literal") and not is_serialized(cls, name):
                self.types[place].hidden = self._hidden_enums([("", _field_tree(cls, name))])
            if self.types[place].kind == "any" and not self.types[place].label:
                self._opaque.append((self.types[place], cls, name))
        return shape

    def _visit_record(self, info: Any, node: Node, fields: Collection[types.Field]) -> str:
        self._records[info.cls] = len(self.types) - 1
        is_tuple = isinstance(info, types.NamedTupleType)
        node.kind = "array" if is_tuple or getattr(info, "array_like", False) else "record"
        node.closed |= is_tuple or getattr(info, "forbid_unknown_fields", False)
        if (tag := getattr(info, "tag", None)) is not None:
            node.tag, node.names, node.values = tag, [info.tag_field], [[]]
            self._visit(types.StrType() if isinstance(tag, str) else types.IntType(), node)
        cls, shapes = get_origin(info.cls) or info.cls, []
        aliases = _aliases(cls, fields, node)
        if aliases and node.kind == "record":
            fields = _as_stored(info, fields, aliases)
        for field in fields:
            name, factory = field.encode_name, field.default_factory
            key = len(node.names) if node.kind == "array" else name
            shapes.append(f"{key}:{self._visit(field.type, node)}")
            node.names.append(name)
            node.values.append(sums := _default_checksums(field))
            node.required += [name] * field.required
            node.fresh += [name] * _varies(factory)
            if not sums:
                continue
            node.unordered |= _unordered_default(field)
            self.defaults.setdefault(name if key == name else f"#{key}", []).extend(sums)
            if isinstance(info, types.DataclassType) and factory is msgspec.NODEFAULT:
                self.optional.setdefault(name, []).append(sums[0])
                self.converts, self.ordered = True, False
        node.local = _local(cls, fields, cls in self._in_models)._replace(aliases=aliases, cls=cls)
        if node.kind == "array":
            node.was = _previous_names(cls, node.names)
        return f"{{{','.join(shapes)}}}"


def _misreadings() -> Iterator[Misreading]:  # compat-data: 0.11
    for swap in [*swapped.values()]:
        with suppress(TypeError, NameError):  # Nothing was stored under such a type.
            yield misreading_of(swap, lambda hint: Schema(hint, insides=False, marks=False).types)


def defaults_of(record: Tree) -> Defaults:
    """Return the defaults of one class, also of one that a `Schema` does not describe."""
    fields = (
        _model_fields(record.cls)
        if record.is_model
        else [
            types.Field(each.name, each.key, types.AnyType(), each.required, each.default, each.factory)
            for each in record.record.fields
        ]
    )
    stored = record.record.stored_keys
    return {stored.get(each.encode_name, each.encode_name): _default_checksums(each) for each in fields}


def _node(info: Any) -> Node:
    label = getattr(getattr(info, "cls", None), "__name__", "")
    if isinstance(info, types.EnumType):
        members = {name: each.value for name, each in info.cls.__members__.items()}
        if not ATOMS.issuperset(map(type, members.values())) or _is_open(info.cls):
            return Node("any")
        kind = "flag" if issubclass(info.cls, enum.Flag) else "enum"
        return Node(kind, names=[*members], values=[*members.values()], label=label)
    if isinstance(info, types.LiteralType):
        return Node("literal", values=[getattr(each, "value", each) for each in info.values])
    if isinstance(info, types.CustomType | types.RawType):
        return Node("any", label=label)
    kind = (
        "list" if isinstance(info, types.CollectionType) else type(info).__name__.removesuffix("Type").lower()
    )
    return Node("map" if kind == "dict" else kind, label=label)


def _fields_with_places(tree: Tree, place: str) -> list[tuple[str, Tree]]:
    """Return the type of each field of a record, with the name of the innermost key above its values."""
    cls, stored = tree.cls, tree.record.stored_keys
    fields = [(stored.get(key, key), inner) for key, (_, inner) in tree.fields.items()]
    is_keyless = tree.is_model and (cls.__pydantic_root_model__ or is_serialized(cls, ""))
    return [(place, inner) for _, inner in fields] if is_keyless or tree.record.by_position else fields


def _plain_fields(model: Any) -> list[tuple[str, Tree]]:
    """Like `_fields_with_places`, without the fields that the application encodes itself."""
    names = (
        []
        if is_serialized(model, "")
        else [each for each in model.model_fields if not is_serialized(model, each)]
    )
    places = {"root": ""} if model.__pydantic_root_model__ else former_names(model)
    return [(places.get(name, name), _field_tree(model, name)) for name in names]


def _local(cls: Any, fields: Collection[types.Field], is_in_model: bool) -> Local:
    transient = [name for name, each in getattr(cls, "__dataclass_fields__", {}).items() if not each.init]
    if is_model(cls):
        transient += [name for name, each in cls.model_fields.items() if each.exclude]
    transient += [stored for name, stored in former_names(cls).items() if name in transient]
    defaults = {}
    for each in fields:
        if isinstance(each.default, tuple | frozenset | msgspec.Struct) or is_dataclass(each.default):
            with suppress(Exception):  # The default cannot be stored.
                defaults[each.encode_name] = encode_default(each.default)
    return Local(transient, defaults, {} if is_in_model else _wrapped_defaults(cls, fields))


def _wrapped_defaults(cls: Any, fields: Iterable[types.Field]) -> dict[str, bytes | None]:
    """Return `Local.wrapped`."""
    found: dict[str, bytes | None] = {}
    for each in fields:
        if is_wrapped(each.default) and not _is_computed(cls, each):
            found[each.encode_name] = None
            with suppress(Exception):  # There is no plain default, or it cannot be stored.
                found[each.encode_name] = encode_value(plain_default(each.default))
    return found


def _is_computed(cls: Any, field: types.Field) -> bool:
    """Whether `__post_init__` replaces the default of a field that is no parameter of the constructor."""
    tree = tree_of(cls)
    return field.default.init is False and tree.kind is Kind.RECORD and field.name in tree.record.computed


def _aliases(cls: Any, fields: Collection[types.Field], node: Node) -> dict[str, str]:
    """Return `Local.aliases`. An array is described by its current names, and a record by its stored ones."""
    former, keys = former_names(cls), {each.encode_name for each in fields}
    pairs = [(each.encode_name, former[each.name]) for each in fields if each.name in former]
    pairs = [(key, stored) for key, stored in pairs if stored not in keys]
    return dict(pairs) if node.kind == "record" else {stored: key for key, stored in pairs}


def _as_stored(info: Any, fields: Iterable[types.Field], stored: dict[str, str]) -> list[types.Field]:
    """Return the fields of a record as they were described before some were renamed."""
    found = [replace(each, encode_name=stored.get(each.encode_name, each.encode_name)) for each in fields]
    if isinstance(info, types.TypedDictType) and tree_of(info.cls).native is not None:
        found.sort(key=lambda each: each.encode_name)  # msgspec sorts these.
    return found


def _previous_names(cls: Any, names: Collection[str]) -> dict[str, str]:
    """Return what a class declares about its renamed fields. Raises `TypeError`."""
    was = getattr(cls, "__oarlock_was__", {})
    if not isinstance(was, dict) or not all(new in names and type(old) is str for new, old in was.items()):
        raise TypeError(
            f"{cls.__name__}.__oarlock_was__ has to map the names of fields to their previous ones"
        )
    return dict(was)


def _is_open(cls: Any) -> bool:
    """Whether an enum of texts accepts unknown values."""
    return cls._missing_.__module__ != "enum" and all(isinstance(each.value, str) for each in cls)


def _varies(factory: Any) -> bool:
    """Whether a default factory depends on the time or on randomness. Calling it could have side effects."""
    factory = getattr(factory, "func", factory)
    if isinstance(factory, type):
        fields = getattr(factory, "__dataclass_fields__", None) or getattr(factory, "__pydantic_fields__", {})
        if any(_varies(each.default_factory) for each in fields.values()):
            return True
    names, scope = _names_in(getattr(factory, "__code__", None)), getattr(factory, "__globals__", {})
    # A factory that calls into a module or another function is not known to be constant.
    if any(
        type(scope.get(name)) in (ModuleType, FunctionType, BuiltinFunctionType, MethodType)
        for name in names
        if name not in ("collections", "decimal")
    ):
        return True
    return not _VARYING.isdisjoint((getattr(factory, "__name__", ""), *names))


def _names_in(code: Any) -> list[str]:
    inner = (name for each in getattr(code, "co_consts", ()) for name in _names_in(each))
    return [*getattr(code, "co_names", ()), *inner]


def _default_checksums(field: types.Field) -> list[int]:
    """Return the checksums of a field's default, before and after a round trip; none if it is unknown."""
    factory, default = field.default_factory, field.default
    code = getattr(factory, "__code__", None)
    is_data = any(hasattr(factory, f"__{each}_fields__") for each in ("dataclass", "struct", "pydantic"))
    try:
        if factory in (list, dict, set, frozenset, tuple, int, float, str, Decimal) or (
            not _varies(factory) and (is_data or (code and not code.co_names and not code.co_freevars))
        ):
            default = factory()
        is_whole = type(default) is int and isinstance(field.type, types.FloatType)
        return [crc32(encode_default(default)), *([checksum(float(default))] if is_whole else [])]
    except Exception:  # there is no default, or it cannot be stored
        return []


def _unordered_default(field: types.Field) -> dict[str, int]:
    """Return a field's entry in `Node.unordered`."""
    if not isinstance(default := field.default, frozenset) or len(default) < 2:
        return {}
    if all(type(each) is int for each in default):
        return {}
    return {field.encode_name: checksum(sorted(map(checksum, default)))}


def _has_plain_fields(model: Any) -> bool:
    """Whether a Pydantic model is stored as exactly the fields that it declares."""
    return not (
        model.__pydantic_root_model__
        or model.__pydantic_decorators__.model_serializers
        or model.model_config.get("extra") == "allow"
    )


def _has_plain_records(model: Any, name: str) -> bool:
    """Whether a model's field has records, and none of the application's code converts them on their way."""
    field = model.model_fields[name]
    tree = _field_tree(model, name)
    if not tree.records or is_serialized(model, name) or has_converter(model, name):
        return False
    if any(map(_may_keep_unknown_fields, tree.records)):
        return False
    inner = [*tree.walk(into_models=False)]
    classes = [each.cls for each in inner if each.kind is Kind.RECORD and not each.is_model]
    if classes and model.model_config.get("extra") == "allow":  # They inherit that.
        return False
    metadata = [*metadata_of(field), *(each for part in inner for each in part.metadata)]
    return not any(map(_is_converting, [*classes, *metadata]))


def _may_keep_unknown_fields(record: Tree) -> bool:
    """Whether a record accepts undeclared keys, or has code that sees its own or those of inner records."""
    # This sentinel is compared by name, because it comes from `typing` or from `typing_extensions`.
    if "NoExtraItems" not in str(getattr(record.cls, "__extra_items__", "NoExtraItems")):
        return True
    outer_fields = [key for key, (_, inner) in record.fields.items() if inner.records]
    return any(has_converter(record.cls, key) for key in ("", *outer_fields))


def _is_converting(item: Any) -> bool:
    """Whether a class, or an item of `Annotated`, may change the fields that Pydantic writes or reads."""
    decorators = getattr(item, "__pydantic_decorators__", None)
    if decorators is not None and (decorators.model_serializers or decorators.field_serializers):
        return True
    if getattr(item, "__pydantic_config__", {}).get("extra") == "allow":
        return True
    is_harmless = type(item).__name__ in ("AfterValidator", "Discriminator", "Tag")
    return hasattr(item, "__get_pydantic_core_schema__") and not is_harmless


def _field_tree(model: Any, name: str) -> Tree:
    try:
        return tree_of(annotation_of(model.model_fields[name]))
    except TypeError:  # Only Pydantic can expand an alias in it.
        return tree_of(Any)


def _model_fields(model: Any) -> list[types.Field]:
    fields = []
    for name, field in model.model_fields.items():
        kind: types.Type = types.AnyType()
        if not metadata_of(field) and not model.__pydantic_decorators__.field_serializers:
            try:
                kind = native_info(_field_tree(model, name))
            except TypeError, NameError, RecursionError:
                pass  # only Pydantic knows this type
        fields.append(
            types.Field(name, name, kind, field.is_required(), field.default, field.default_factory)
        )
    return fields
