"""Writes random annotations twice, with `type` aliases and without, together with values for them."""

from collections.abc import Callable
from random import Random
from typing import NamedTuple

PRELUDE = """
import enum
from collections import deque
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, NewType, NotRequired, ReadOnly, TypedDict
import attrs, msgspec, pydantic

class Zone(enum.Enum):
    CITY = 1
    LAND = 2
    @property
    def fee(self): return 5

@dataclass
class Pair[A, B]:
    left: A
    right: B

def doubled(value): return value
Positive = pydantic.Field(gt=0)
"""
_KEYS = {"str": ["'0042'", "'a'"], "int": ["7", "-1"], "Zone": ["Zone.CITY"], "Decimal": ["Decimal('2.50')"]}
_LEAVES = _KEYS | {
    "float": ["2.5", "2"],
    "bool": ["True"],
    "date": ["date(2030, 1, 2)"],
    "Any": ["[1]", "'x'"],
    "Literal['x', 'y']": ["'x'"],
    "Annotated[int, msgspec.Meta(ge=0)]": ["3", "-3"],
    "Annotated[int, Positive]": ["3"],
    "Annotated[str, pydantic.AfterValidator(doubled)]": ["'v'"],
}
_FORMS = {
    "list[{}]": "[{}]",
    "tuple[{}, ...]": "({},)",
    "tuple[{}, {}]": "({}, {})",
    "tuple[{}, list[{}], {}]": "({}, [{}], {})",
    "dict[{}, {}]": "{{{}: {}}}",
    "set[{}]": "{{{}}}",
    "deque[{}]": "deque([{}])",
    "{} | None": "{}",
    "{} | {}": "{}",
    "Pair[{}, {}]": "Pair({}, {})",
    "Annotated[{}, 'note']": "{}",
}
"""The source of an annotation and of a value, with a gap for each type argument."""
_RECORDS = [
    "@dataclass\nclass {}:\n    z: {}\n    a: {}",
    "@dataclass(kw_only=True)\nclass {}:\n    z: {} = None\n    a: {}",
    "@attrs.define\nclass {}:\n    z: {}\n    a: {}",
    "class {}(msgspec.Struct):\n    z: {}\n    a: {} = None",
    "class {}(msgspec.Struct, tag=True, rename='upper'):\n    z: {}\n    a: {}",
    "class {}(msgspec.Struct, array_like=True):\n    z: {}\n    a: {}",
    "class {}(NamedTuple):\n    z: {}\n    a: {}",
    "class {}(TypedDict):\n    z: {}\n    a: NotRequired[{}]",
    "class {}(pydantic.BaseModel):\n    z: {}\n    a: {}",
    "@pydantic.dataclasses.dataclass\nclass {}:\n    z: {}\n    a: {}",
]


class Spellings(NamedTuple):
    plain: str
    aliased: str
    value: Callable[[], str]
    """Returns the source of a value, which usually has the type."""


class Writer:
    """Collects the classes and aliases that its annotations need, as the lines of two modules."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self.plain, self.aliased = [PRELUDE], [PRELUDE]

    def annotation(self, depth: int) -> Spellings:
        if depth == 0 or (draw := self._rng.random()) < 0.1:
            return self._leaf(_LEAVES)
        return self._record(depth) if draw < 0.45 else self._generic(depth)

    def _leaf(self, leaves: dict[str, list[str]]) -> Spellings:
        rng = self._rng
        plain = rng.choice([*leaves])
        return Spellings(plain, self._wrapped(plain), lambda: rng.choice(leaves[plain]))

    def _generic(self, depth: int) -> Spellings:
        form = self._rng.choice([*_FORMS])
        inner = [self.annotation(depth - 1) for _ in range(form.count("{}"))]
        if form.startswith(("dict", "set")):
            inner[0] = self._leaf(_KEYS)
        if form == "{} | {}" and all(word in inner[0].plain + inner[1].plain for word in ("Meta", "tuple")):
            form = "tuple[{}, {}]"  # A union of a constrained number and a tuple crashes msgspec 0.23.
        plain, arguments = form.format(*(each.plain for each in inner)), [each.aliased for each in inner]
        aliased = self._alias(form, arguments) if self._rng.random() < 0.7 else form.format(*arguments)
        return Spellings(
            plain, self._wrapped(aliased), lambda: _FORMS[form].format(*(each.value() for each in inner))
        )

    def _record(self, depth: int) -> Spellings:
        start, fields = len(self.plain), [self.annotation(depth - 1) for _ in "za"]
        is_foreign = any("Struct" in each or "attrs" in each for each in self.plain[start:])
        form = self._rng.choice([each for each in _RECORDS if not (is_foreign and "pydantic" in each)])
        name, aliased = f"Record{len(self.plain)}", [each.aliased for each in fields]
        if "TypedDict" in form and self._rng.random() < 0.5:
            aliased[0] = f"ReadOnly[{aliased[0]}]"
        self.plain.append(form.format(name, *(each.plain for each in fields)))
        self.aliased.append(form.format(name, *aliased))
        return Spellings(
            name, self._wrapped(name), lambda: f"{name}(z={fields[0].value()}, a={fields[1].value()})"
        )

    def _alias(self, form: str, arguments: list[str]) -> str:
        """Declare an alias whose parameters have any order, and may be unused or have a default."""
        rng, name = self._rng, f"Alias{len(self.aliased)}"
        pairs = [(f"T{place}", each) for place, each in enumerate(arguments)]
        value = form.format(*(variable for variable, _ in pairs))
        if rng.random() < 0.15:
            pairs.append(("Unused", "bytes"))
        rng.shuffle(pairs)
        parameters, given = [each for each, _ in pairs], [each for _, each in pairs]
        if rng.random() < 0.3:
            parameters[-1] += f" = {given.pop()}"
        self.aliased.append(f"type {name}[{', '.join(parameters)}] = {value}")
        return f"{name}[{', '.join(given)}]" if given else name

    def _wrapped(self, hint: str) -> str:
        name, draw = f"Alias{len(self.aliased)}", self._rng.random()
        if draw < 0.25:
            self.aliased.append(f"type {name} = {hint}")
        elif draw < 0.3:
            self.aliased.append(f"{name} = NewType({name!r}, {hint})")
        elif draw < 0.35:
            return self._alias("{}", [hint])
        else:
            return hint
        return name
