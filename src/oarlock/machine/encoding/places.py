"""`Place`: what the reader's annotations say about one position in a value."""

import enum
from typing import Any

from oarlock.machine.encoding.converters import (
    converts_times,
    has_converter,
    has_own_converter,
    is_converter,
    needs_no_coercion,
)
from oarlock.machine.encoding.records import Style, style_of
from oarlock.machine.encoding.type_tree import Kind, Tree, tree_of

_KEPT_MAX = 1000
"""How many fields a place remembers. Their names come from stored data."""


class Converter(enum.Enum):
    """Whether the application's code says how the stored form of a value is read."""

    NONE = enum.auto()
    SHARED = enum.auto()
    """Code that sees all fields of a record has run."""
    OWN = enum.auto()
    """Code for this very field has run."""
    BYPASSED = enum.auto()

    @property
    def has_run(self) -> bool:
        return self in (Converter.SHARED, Converter.OWN)


class Place:
    """The types that a value may have, and the field that it belongs to.

    Attributes:
        trees: The alternatives. There are none inside what only a serializer knows.
        record, key: The innermost field of the application's classes, if there is one.
        model: The innermost model around the value, if Pydantic decodes it.
    """

    def __init__(
        self,
        trees: list[Tree],
        record: Tree | None = None,
        key: str = "",
        model: Any = None,
        converter: Converter = Converter.NONE,
    ) -> None:
        self.trees = [each for tree in trees for each in (tree.inner if tree.kind is Kind.CHOICE else [tree])]
        self.record, self.key, self.model, self.converter = record, key, model, converter
        metadata = (each for tree in (*trees, *self.trees) for each in tree.metadata)
        if model is not None and converter is not Converter.BYPASSED and any(map(is_converter, metadata)):
            self.converter = Converter.OWN
        self._inner: dict[Any, Place] = {}
        self._records: dict[type, Tree | None] = {}
        self._has_positions = any(each.kind is Kind.PLACES for each in self.trees)
        self._typed_dicts = [each for each in self.trees if style_of(each.cls) is Style.TYPED_DICT]

    @property
    def label(self) -> str:
        """The name of the field's class."""
        return "" if self.record is None else str(self.record.cls.__name__)

    def __str__(self) -> str:
        return self.label and f"{self.label}.{self.key}"[:100]

    def field(self, record: Tree, key: str) -> Place:
        """Return the place of a field, in a record that is in this place."""
        if (place := self._inner.get((record, key))) is None:
            cls, converter = record.cls, self.converter
            model = cls if record.is_model else self.model
            if model is not None and (converts_times(cls) or has_own_converter(cls, key)):
                converter = Converter.OWN
            elif model is not None and converter is not Converter.OWN and has_converter(cls, key):
                converter = Converter.SHARED
            # The contents of a battery count as those of its attribute.
            is_content = key in record.fields and cls.__module__.startswith("oarlock.batteries.")
            owner = (self.record, self.key) if is_content else (record, key)
            place = Place([record.fields[key][1]] if key in record.fields else [], *owner, model, converter)
            if len(self._inner) < _KEPT_MAX:
                self._inner[record, key] = place
        return place

    def item(self, position: int) -> Place:
        """Return the place of an item of a sequence or a set."""
        return self._inside((Kind.ITEMS, Kind.PLACES), position if self._has_positions else 0)

    def pair(self) -> tuple[Place, Place]:
        """Return the places of a dictionary's keys and of its values."""
        return self._inside((Kind.PAIRS,), 0), self._inside((Kind.PAIRS,), 1)

    def _inside(self, kinds: tuple[Kind, ...], position: int) -> Place:
        if (place := self._inner.get((kinds, position))) is None:
            containers = [each for each in self.trees if each.kind in kinds and each.inner]
            trees = [each.inner[position % len(each.inner)] for each in containers]
            trees += [each for each in self.trees if each.kind is Kind.UNTYPED]
            place = Place(trees, self.record, self.key, self.model, self.converter)
            self._inner[kinds, position] = place
        return place

    def converted_in(self, stored: dict[str, Any]) -> Place | None:
        """Return this field with `Converter.OWN` if shared code converts it in a stored model, or None."""
        if self.converter is not Converter.SHARED or self.record is None or not self.record.is_model:
            return None
        if any(each.is_model and each.cls.__pydantic_custom_init__ for each in self.record.records):
            return None  # Strict mode does not get past such an `__init__`.
        if not needs_no_coercion(self.record.cls, stored, self.key):
            return None
        return Place(self.trees, self.record, self.key, self.model, Converter.OWN)

    def bypassed(self) -> Place:
        """Return this place for a value that was read without the converters that apply here."""
        converter = Converter.NONE if self.converter is Converter.NONE else Converter.BYPASSED
        return Place(self.trees, self.record, self.key, self.model, converter)

    def record_of(self, value: Any) -> Tree | None:
        """Return the type of a loaded value if it is a record, and otherwise None."""
        if isinstance(value, dict):
            return self._typed_dict_of(value) if self._typed_dicts else None
        if (cls := type(value)) not in self._records:
            bases = [each for each in self.trees if each.kind is Kind.RECORD and each.cls in cls.__mro__]
            tree = (bases[0].for_class(cls) if bases else None) or tree_of(cls)
            self._records[cls] = tree if tree.kind is Kind.RECORD else None
        return self._records[cls]

    def _typed_dict_of(self, value: dict[Any, Any]) -> Tree | None:
        best = min(self._typed_dicts, key=lambda each: len(each.fields.keys() ^ value.keys()))
        may_be_plain = any(each.kind in (Kind.PAIRS, Kind.UNTYPED) for each in self.trees)
        return None if may_be_plain and not value.keys() <= best.fields.keys() else best


def place_of(tree: Tree) -> Place:
    """Return the place of a whole value."""
    if tree.is_recursive:  # Its places would multiply with the values that are read.
        return Place([tree])
    if "place" not in tree.memo:
        tree.memo["place"] = Place([tree])
    place: Place = tree.memo["place"]
    return place
