"""`Tree`: an annotation, taken apart for the walks that follow a value along its type.

msgspec encodes and decodes almost all values by itself. The tree is for the rest: tags, conversions, and the
annotations that msgspec rejects, such as a union of two dataclasses.
"""

import collections
import enum
import re
import types
import typing
from collections import abc
from collections.abc import Callable, Iterator
from functools import cached_property, lru_cache, partial
from typing import Any

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.machine.annotations import TYPE_CHECKING_ADVICE, alias_of, expanded, is_misread, value_of
from oarlock.machine.encoding.mappings import MAPPINGS, FrozenDict
from oarlock.machine.encoding.pydantic_models import from_fields
from oarlock.machine.encoding.records import Record, Style, style_of


class Kind(enum.Enum):
    LEAF = "a scalar, an enum, a literal, or a class that only Pydantic knows"
    UNTYPED = "Any, object or a type variable"
    ITEMS = "a collection whose items have one type"
    PLACES = "a tuple with one type for each position"
    PAIRS = "a dictionary"
    CHOICE = "a union"
    RECORD = "a class with fields"


_UNKNOWN_TO_MSGSPEC = (
    collections.deque,
    collections.Counter,
    collections.OrderedDict,
    collections.defaultdict,
)
_CONTAINERS: dict[Any, type] = {
    **{each: each for each in (list, tuple, set, frozenset, dict, FrozenDict, *_UNKNOWN_TO_MSGSPEC)},
    **dict.fromkeys((abc.Collection, abc.Sequence, abc.MutableSequence), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
    **dict.fromkeys((abc.Mapping, abc.MutableMapping), dict),
}
_SUBCLASSES_KEPT = 4096
_QUALIFIERS = (typing.Final, typing.Required, typing.NotRequired)
_BOUNDS = ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length")


class Tree:
    """One type, and the types inside it. The trees of a recursive class form a cycle.

    Attributes:
        cls: The class that a decoded value has, or None.
        inner: The types of the items, the key and the value, the alternatives, or the fields.
        metadata: What `Annotated` adds to the type.
    """

    def __init__(self, annotation: Any, kind: Kind, cls: Any = None, metadata: tuple[Any, ...] = ()) -> None:
        self.annotation, self.kind, self.cls, self.metadata = annotation, kind, cls, metadata
        self.inner: list[Tree] = []
        self.record: Record
        self.memo: dict[Any, Any] = {}
        """What the walks have derived from this type, each under a key of its own."""

    def walk(self, *, into_models: bool = True) -> Iterator[Tree]:
        """Yield this type, and each type inside it once."""
        left, seen = [self], {self}
        while left:
            yield (tree := left.pop())
            if into_models or not tree.is_model:
                left += (new := [each for each in dict.fromkeys(tree.inner) if each not in seen])
                seen.update(new)

    @property
    def is_model(self) -> bool:
        return self.kind is Kind.RECORD and self.record.style is Style.MODEL

    @cached_property
    def records(self) -> list[Tree]:
        """The classes with fields that the type reaches, without their subclasses."""
        return [each for each in self.walk() if each.kind is Kind.RECORD]

    @cached_property
    def has_code(self) -> bool:
        """Whether decoding can run the application's code."""
        return any(each.record.has_code for each in self.records)

    @cached_property
    def is_recursive(self) -> bool:
        return any(each in inner.walk() for each in self.records for inner in each.inner)

    @cached_property
    def has_untyped(self) -> bool:
        return any(each.kind is Kind.UNTYPED for each in self.walk())

    @cached_property
    def is_union_with_any(self) -> bool:
        """Whether this is a union that msgspec decodes as `Any`, whatever its other alternatives are."""
        is_open = self.kind is Kind.CHOICE and any(each.kind is Kind.UNTYPED for each in self.inner)
        return is_open and self.native is not None

    @cached_property
    def is_misread(self) -> bool:
        """Whether the type has an alias that msgspec reads by itself, and would take for another type."""
        return any(
            each.record.is_misread if each.kind is Kind.RECORD else is_misread(each.annotation)
            for each in self.walk(into_models=False)
        )

    @cached_property
    def has_unknown_containers(self) -> bool:
        """Whether the type has a container that msgspec cannot decode, such as a `deque`."""
        return any(each.cls in _UNKNOWN_TO_MSGSPEC for each in self.walk(into_models=False))

    @cached_property
    def crashes_msgspec(self) -> bool:
        """Whether the process would end with SIGSEGV once it uses or frees msgspec's decoder for the type."""
        return any(map(_has_bound_beside_places, self.walk(into_models=False)))

    @cached_property
    def native(self) -> Callable[[Any], Any] | None:
        """The decoder of msgspec, if it can read the values of this type that have no tags."""
        if self.has_unknown_containers or self.is_misread or self.crashes_msgspec:
            return None
        try:
            return msgpack_decoder(self.annotation, from_fields).decode
        except TypeError:
            return None

    @cached_property
    def fields(self) -> dict[str, tuple[str, Tree]]:
        """The name and the type of each field of a record, by its stored name."""
        return {
            each.key: (each.name, tree) for each, tree in zip(self.record.fields, self.inner, strict=True)
        }

    def for_class(self, cls: type) -> Tree | None:
        """Return the type of a record's class or of a subclass, or None if its fields cannot be stored."""
        if cls is self.cls:
            return self
        if cls not in self.memo:
            arguments = typing.get_args(_unwrapped(self.annotation, set())[0])
            is_alike = arguments and getattr(cls, "__parameters__", ()) == self.cls.__parameters__
            self.memo[cls] = _tree_of_subclass(cls, arguments) if is_alike else _plain_subclass(cls)
        return typing.cast("Tree | None", self.memo[cls])

    def subclasses(self) -> dict[str, type]:
        """Return the loaded subclasses of a record by name.

        A name that two classes have names neither, unless this type has known one of them before. So a late
        import does not change what a running member reads and writes.
        """
        known: dict[str, type] = self.memo.get("subclasses", {})
        found = {}
        for name, classes in self.namesakes().items():
            place = known[name].__module__ if name in known else None
            if (
                same := classes
                if len(classes) == 1
                else [each for each in classes if each.__module__ == place]
            ):
                found[name] = known[name] if known.get(name) in same else same[0]
        self.memo["subclasses"] = found
        return found

    def namesakes(self) -> dict[str, list[type]]:
        """Return all loaded subclasses of a record, by their names."""
        if self.cls is msgspec.Struct or self.cls.__module__.startswith("pydantic."):
            return {}  # Such a base class would let a client name any model of any library.
        latest, left = dict[tuple[str, str], type](), collections.deque(type.__subclasses__(self.cls))
        while left:
            # `slots=True` and a reload replace a class, but the first one stays in this list for a while.
            cls = left.popleft()
            latest[cls.__module__, cls.__qualname__] = cls
            left += type.__subclasses__(cls)
        found: dict[str, list[type]] = {}
        for cls in latest.values():
            if cls.__name__ != self.cls.__name__:
                found.setdefault(cls.__name__, []).append(cls)
        return found


def _tree_of_subclass(cls: Any, arguments: tuple[Any, ...] = ()) -> Tree | None:
    try:
        check(tree := tree_of(cls[arguments] if arguments else cls))
    except TypeError:
        return None
    return tree if tree.kind is Kind.RECORD else None


def why_not_stored(cls: type) -> str:
    """Return the reason why `Tree.for_class` has no type for a subclass."""
    try:
        check(tree_of(cls))
    except TypeError as error:
        return f"a type of its fields cannot be stored: {error}"
    return "a type of its fields cannot be stored"


_plain_subclass = lru_cache(_SUBCLASSES_KEPT)(_tree_of_subclass)
"""The methods of a class share these trees, because a base class may have hundreds of subclasses."""


def tree_of(annotation: Any) -> Tree:
    """Take an annotation apart. What cannot be taken apart becomes a leaf: see `check`.

    Raises:
        TypeError: An alias cannot be expanded.
    """
    try:
        annotation = expanded(annotation)
    except NameError as error:
        raise TypeError(f"{error}: {TYPE_CHECKING_ADVICE}") from None
    try:
        return _build(annotation, {}, set())
    except RecursionError:  # An alias refers to itself, which only Pydantic can decode.
        shallow = _build(annotation, {}, None)
        return shallow if shallow.is_misread else Tree(annotation, Kind.LEAF)


def _build(annotation: Any, records: dict[Any, Tree], opened: set[str] | None) -> Tree:
    """Take an expanded annotation apart, whose only aliases are those that refer to themselves.

    Args:
        opened: The aliases between the annotation and the record around it, or None to make each a leaf.
    """
    opened = None if opened is None else {*opened}
    bare, metadata = _unwrapped(annotation, opened)
    build = partial(_build, records=records, opened=opened)
    origin, arguments = typing.get_origin(bare) or bare, typing.get_args(bare)
    if bare is Any or bare is object or isinstance(bare, typing.TypeVar):
        return Tree(annotation, Kind.UNTYPED, object if bare is object else None, metadata)
    if style := style_of(origin):
        record = _build_record(bare, style, records, partial(build, opened=None if opened is None else set()))
        if all(isinstance(each, str | msgspec.Meta) for each in metadata):
            return record
        tree = Tree(annotation, Kind.CHOICE, None, metadata)  # A record's tree is shared, so it has none.
        tree.inner = [record]
        return tree
    if origin in (typing.Union, types.UnionType):
        tree = Tree(annotation, Kind.CHOICE, None, metadata)
        for each in [build(each) for each in arguments]:
            tree.inner += each.inner if each.kind is Kind.CHOICE else [each]
        return tree
    if not isinstance(origin, type) or origin not in _CONTAINERS:
        if typing.get_origin(annotation) in _QUALIFIERS:  # msgspec only knows some of them inside a class.
            [annotation] = typing.get_args(annotation)
        return Tree(annotation, Kind.LEAF, origin if isinstance(origin, type) else None, metadata)
    kind, inner = _contents(bare, _CONTAINERS[origin], arguments)
    tree = Tree(annotation, kind, _CONTAINERS[origin], metadata)
    tree.inner = [build(each) for each in inner]
    return tree


def _contents(annotation: Any, cls: type, arguments: tuple[Any, ...]) -> tuple[Kind, tuple[Any, ...]]:
    if cls is collections.Counter:
        return Kind.PAIRS, (*(arguments or (Any,))[:1], int | float)
    if issubclass(cls, MAPPINGS):
        return Kind.PAIRS, arguments if len(arguments) == 2 else (Any, Any)
    if cls is tuple and hasattr(annotation, "__args__") and arguments[1:] != (...,):
        return Kind.PLACES, arguments
    return Kind.ITEMS, arguments[:1] or (Any,)


def _build_record(
    annotation: Any, style: Style, records: dict[Any, Tree], build: Callable[[Any], Tree]
) -> Tree:
    key = typing.get_origin(annotation) or annotation, repr(annotation)  # Type arguments may be unhashable.
    if key not in records:
        try:
            record = Record(annotation, style)
        except TypeError, NameError, KeyError:
            return Tree(annotation, Kind.LEAF)
        tree = records[key] = Tree(annotation, Kind.RECORD, record.cls)
        tree.record = record
        tree.inner = [build(each.annotation) for each in record.fields]
    return records[key]


def _unwrapped(annotation: Any, opened: set[str] | None) -> tuple[Any, tuple[Any, ...]]:
    """Return an expanded type without qualifiers, and its metadata."""
    metadata: tuple[Any, ...] = ()
    while True:
        origin = typing.get_origin(annotation)
        if origin is typing.Annotated:
            annotation, metadata = annotation.__origin__, annotation.__metadata__ + metadata
        elif origin in _QUALIFIERS:
            [annotation] = typing.get_args(annotation)
        elif isinstance(annotation, typing.TypeVar) and (annotation.__bound__ or annotation.__constraints__):
            union = typing.cast(Any, typing.Union)
            annotation = expanded(annotation.__bound__ or union[annotation.__constraints__])
        elif opened is not None and alias_of(annotation) is not None:
            if (name := f"{alias_of(annotation).__module__} {annotation}") in opened:
                raise RecursionError
            opened.add(name)
            annotation = expanded(value_of(annotation))
        else:
            return type(None) if annotation is None else annotation, metadata


def check(tree: Tree) -> None:
    """Raise `TypeError` if the values of a type cannot be decoded."""
    _check_readable_twice(tree, set())
    for each in tree.walk(into_models=False) if tree.native is None else ():
        if each.native is not None:
            continue
        if each.kind is Kind.LEAF:
            _check_in_msgspec(each.annotation)
        elif each.kind is Kind.CHOICE:
            _check_in_msgspec(_without_records(each))


def _has_bound_beside_places(tree: Tree) -> bool:
    """Whether a type combines a tuple of fixed length with a bound. msgspec 0.23 reads one as the other."""
    alternatives = tree.inner if tree.kind is Kind.CHOICE else [tree]
    kinds = {each.kind for each in alternatives}
    if Kind.PLACES not in kinds or Kind.UNTYPED in kinds:
        return False
    metadata = [meta for each in alternatives for meta in each.metadata if isinstance(meta, msgspec.Meta)]
    return any(getattr(meta, name) is not None for meta in metadata for name in _BOUNDS)


def _check_in_msgspec(annotation: Any) -> None:
    try:
        msgpack_decoder(annotation, from_fields)
    except TypeError as error:
        # Pydantic's `JsonValue` refers to itself by a name in quotes, which msgspec does not look up.
        if (quoted := re.match(r"Type ''(.+)'' is not supported", str(error))) is None:
            raise
        raise TypeError(
            f"the name {quoted[1]} is in quotes, which cannot be evaluated there. If it is an alias that "
            "refers to itself, write Any at that place, or make it the field of a Pydantic model"
        ) from None


def _check_readable_twice(tree: Tree, seen: set[type]) -> None:
    """Refuse a field that Pydantic turns into an iterator. Its first encoding would leave it empty.

    Args:
        seen: The models whose extra fields have been checked.
    """
    for model in (each for each in tree.records if each.is_model):
        fields = [*model.fields.values()]
        info = getattr(model.cls, "__pydantic_extra_info__", None)
        if info and model.cls.model_config.get("extra") == "allow" and model.cls not in seen:
            seen.add(model.cls)
            fields.append(("__pydantic_extra__", extras := tree_of(info.annotation)))
            _check_readable_twice(extras, seen)
        for name, field in fields:
            if any(each.cls in (abc.Iterable, abc.Generator) for each in field.walk(into_models=False)):
                raise TypeError(
                    f"Pydantic turns {model.cls.__name__}.{name} into an iterator, which can only be read "
                    "once: annotate it with list instead of Iterable or Generator"
                )


def _without_records(choice: Tree) -> Any:
    """Return a union that msgspec accepts if the alternatives that have no tag can be told apart."""
    plain = [each for each in choice.inner if each.kind is not Kind.RECORD]
    arrays = [each.annotation for each in plain if each.kind in (Kind.ITEMS, Kind.PLACES)]
    maps = [each.annotation for each in plain if each.kind is Kind.PAIRS]
    for alike in (arrays, maps):
        if len(alike) > 1:
            raise TypeError(f"the alternatives {alike[0]} and {alike[1]} of a union are stored alike")
    return leaves_of(choice)


def leaves_of(choice: Tree) -> Any:
    """Return the union of the alternatives that are neither containers nor records."""
    leaves = tuple(each.annotation for each in choice.inner if each.kind in (Kind.LEAF, Kind.UNTYPED))
    return typing.cast(Any, typing.Union)[leaves or (typing.Literal["\0"],)]


def with_subclasses(tree: Tree) -> list[Tree]:
    """Return the classes with fields that a type reaches, also through their loaded subclasses."""
    found: dict[type, Tree] = {}
    left = list(tree.records)
    while left:
        if (record := left.pop()).cls not in found:
            found[record.cls] = record
            left += [inner for each in subclass_trees(record) for inner in each.records]
    return list(found.values())


def subclass_trees(record: Tree) -> list[Tree]:
    """Return the types of the subclasses that a tag can name, in the order of their names."""
    trees = (record.for_class(cls) for _, cls in sorted(record.subclasses().items()))
    return [each for each in trees if each is not None]
