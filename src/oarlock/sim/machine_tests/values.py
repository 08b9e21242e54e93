"""Draws random arguments for the methods of a tested state machine, based on their type annotations.

Values come from a deliberately small set, because clients that contend for the same keys find more bugs. Some
arguments are boundary values of their type. A value that a validator rejects is drawn again.
"""

import random
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Any

from msgspec import NODEFAULT

from oarlock.errors import UsageError
from oarlock.machine.encoding.pydantic_models import validate_by_name
from oarlock.machine.encoding.records import Style
from oarlock.machine.encoding.type_tree import Kind, Tree, subclass_trees, tree_of
from oarlock.machine.values.constraints import constraints_test
from oarlock.sim.machine_tests.scalars import Constraints, draw_scalar

_DEPTH_MAX = 3
_ATTEMPTS = 200
"""How often a value is drawn before its validators are taken to reject everything."""
_PLAIN_DATA = tree_of(int | str | bool | list[int] | dict[str, str] | None)
"""What an argument under `Any` may be."""
_INTEGER = tree_of(int)
_CONSTANT_FACTORIES = (NODEFAULT, None, list, dict, set, frozenset, tuple)
"""Any other default factory may be like `uuid4`, with which a seed would not repeat its run."""


def values_of(annotation: Any) -> Callable[[random.Random], Any]:
    """Return a function that draws values of a type. It raises `UsageError` if it finds none."""
    tree = tree_of(annotation)
    validate = constraints_test(tree)

    def draw(rng: random.Random) -> Any:
        value = _draw(tree, Constraints(), rng, 0)
        if validate is not None:
            validate(value)
        return value

    return lambda rng: _until_valid(tree, lambda: draw(rng))


def _until_valid(tree: Tree, draw: Callable[[], Any]) -> Any:
    for _ in range(_ATTEMPTS):
        try:
            return draw()
        except UsageError:
            raise
        except Exception as error:  # A validator can raise anything.
            reason = " ".join(str(error).split())
    name = tree.cls.__name__ if tree.kind is Kind.RECORD else tree.annotation
    raise UsageError(f"no random values for {name}: {_ATTEMPTS} were rejected, the last one with: {reason}")


def _draw(tree: Tree, limits: Constraints, rng: random.Random, depth: int) -> Any:
    limits = limits.extended(tree.metadata) if tree.metadata else limits
    match tree.kind:
        case Kind.LEAF:
            return _until_valid(tree, lambda: draw_scalar(tree, limits, rng))
        case Kind.UNTYPED:
            return _draw(_PLAIN_DATA, Constraints(), rng, depth)
        case Kind.CHOICE:
            none = [each for each in tree.inner if each.cls is type(None)]
            return _draw(rng.choice(none if none and depth > _DEPTH_MAX else tree.inner), limits, rng, depth)
        case Kind.PLACES:
            return tuple(_draw(each, Constraints(), rng, depth + 1) for each in tree.inner)
        case Kind.ITEMS | Kind.PAIRS:
            return _until_valid(tree, lambda: _collection(tree, limits, rng, depth))
        case Kind.RECORD:
            return _until_valid(tree, lambda: _record(_choose_class(tree, rng, depth), rng, depth))


def _collection(tree: Tree, limits: Constraints, rng: random.Random, depth: int) -> Any:
    def draw(inner: Tree) -> Any:
        return _draw(inner, Constraints(), rng, depth + 1)

    least = limits.min_length or 0
    most = least + 3 if limits.max_length is None else min(limits.max_length, least + 3)
    size = least if depth >= _DEPTH_MAX else rng.randint(least, most)
    if tree.kind is Kind.ITEMS:
        value = tree.cls([draw(tree.inner[0]) for _ in range(size)])
    else:
        keys, values = tree.inner[0], _INTEGER if tree.cls is Counter else tree.inner[1]
        pairs = {draw(keys): draw(values) for _ in range(size)}
        value = defaultdict(None, pairs) if tree.cls is defaultdict else tree.cls(pairs)
    if len(value) < least:
        raise ValueError(f"fewer than {least} different items")
    return value


def _choose_class(tree: Tree, rng: random.Random, depth: int) -> Tree:
    """Pick a record's class or a subclass. A fresh process may only import those of the same module."""
    if "drawn_classes" not in tree.memo:
        subclasses = [] if tree.record.style is Style.TYPED_DICT else subclass_trees(tree)
        tree.memo["drawn_classes"] = [
            each
            for each in subclasses
            if each.cls.__module__ == tree.cls.__module__ and each.cls.__qualname__.isidentifier()
        ]
    others: list[Tree] = tree.memo["drawn_classes"]
    return rng.choice([tree, *others]) if others and depth <= _DEPTH_MAX else tree


def _record(tree: Tree, rng: random.Random, depth: int) -> Any:
    cls, values = tree.cls, {}
    if depth > 2 * _DEPTH_MAX:
        raise UsageError(f"no random values for {cls.__name__}: it contains itself")
    declared = getattr(cls, "__pydantic_fields__", {})
    for field, inner in zip(tree.record.fields, tree.inner, strict=True):
        info = declared.get(field.name)
        factory = field.factory if info is None else info.default_factory
        required = field.required if info is None else info.is_required()
        if required or factory not in _CONSTANT_FACTORIES or (depth < _DEPTH_MAX and rng.random() < 0.7):
            try:
                values[field.name] = _draw(inner, Constraints().extended([info]), rng, depth + 1)
            except UsageError:
                if required:
                    raise
    if not tree.is_model:
        return _construct(tree, values)
    given = values.get("root") if cls.__pydantic_root_model__ else values
    return validate_by_name(cls, given)


def _construct(tree: Tree, values: dict[str, Any]) -> Any:
    """Call a record's class, which may compute some fields itself, and have other names for the rest."""
    cls = tree.cls
    if tree.record.style is Style.ATTRS:
        names = {each.name: each.alias for each in cls.__attrs_attrs__ if each.init}
    elif tree.record.style is Style.DATACLASS:
        names = {name: name for name, each in cls.__dataclass_fields__.items() if each.init}
    else:
        return cls(**values)
    return cls(**{names[name]: each for name, each in values.items() if name in names})
