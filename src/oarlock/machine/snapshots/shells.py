"""Cuts the large containers out of a value, which leaves its *shell*, and puts slices in their places.

A shell is a shallow copy, so the state itself never changes. Nothing is cut out of a value that the
application's code or a constraint sees while it is decoded, because those would judge only a slice.
"""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterable, Iterator
from copy import copy
from itertools import islice
from typing import Any, NamedTuple

from oarlock.machine.encoding.graph import attributes
from oarlock.machine.encoding.model_fields import metadata_of
from oarlock.machine.encoding.records import Style
from oarlock.machine.encoding.type_tree import Kind, Tree
from oarlock.machine.snapshots.anchors import set_attribute
from oarlock.machine.snapshots.census import Indivisible, weight

Step = str | int
"""The name of an attribute, or a position. In a dictionary, keys and values alternate, as in `Details`."""
Path = tuple[Step, ...]

_MAPS = (dict, defaultdict, OrderedDict, Counter)
_COLLECTIONS = (list, tuple, deque, set, frozenset)
_RECORDS_MAX = 4
"""How many records may lie between a container and the next one inside it."""
_SHARE = 16
"""A container is cut out if it would fill this part of a slice, since each slice repeats the shell."""
_DECORATORS = (
    *("validators", "field_validators", "root_validators", "model_validators"),
    *("field_serializers", "model_serializers", "computed_fields"),
)


class Hole(NamedTuple):
    """A container that was cut out of a shell."""

    path: Path
    container: Any
    item_type: Tree
    """The type of the items, or of a dictionary's values."""


class Shell(NamedTuple):
    value: Any
    holes: list[Hole]
    originals: list[Any]
    """The objects for which the shell has copies or empty containers."""


def shell_of(tree: Tree, value: Any, slice_values: int) -> Shell:
    """Return a value without its large containers, or as it is if the rest would still exceed a slice."""
    if weight([value], slice_values) > slice_values:
        shell = _hollow(tree, value, slice_values // _SHARE + 1, _RECORDS_MAX)
        if shell.holes and weight([shell.value], 4 * slice_values) <= 4 * slice_values:
            return shell
    return Shell(value, [], [])


def _hollow(tree: Tree, value: Any, limit: int, depth: int) -> Shell:
    whole = Shell(value, [], [])
    if not all(type(each) is str for each in tree.metadata) or weight([value], limit) <= limit:
        return whole
    if tree.kind is Kind.CHOICE:
        others = [each for each in tree.inner if each.cls is not type(None)]
        return _hollow(others[0], value, limit, depth) if len(others) == 1 else whole
    if (item_type := _item_type(tree, value)) is not None:
        return Shell(alike(value, ()), [Hole((), value, item_type)], [value])
    shell, holes, originals = value, [], [value]
    for step, field_type in _fields(tree, value) if depth else ():
        inner = _hollow(field_type, at(value, (step,)), limit, depth - 1)
        if inner.holes:
            shell = with_value_at(shell, (step,), inner.value)
            holes += [each._replace(path=(step, *each.path)) for each in inner.holes]
            originals += inner.originals
    return Shell(shell, holes, originals) if holes else whole


def _item_type(tree: Tree, value: Any) -> Tree | None:
    cls = type(value)
    if (tree.kind is Kind.PAIRS and cls in _MAPS) or (tree.kind is Kind.ITEMS and cls in _COLLECTIONS):
        return tree.inner[-1]
    return tree if tree.kind is Kind.UNTYPED and cls in (dict, list) else None


def _fields(tree: Tree, value: Any) -> Iterator[tuple[Step, Tree]]:
    """Yield the fields of a record or a tuple that can be decoded apart from each other."""
    if tree.kind is Kind.PLACES and type(value) is tuple and len(value) == len(tree.inner):
        yield from enumerate(tree.inner)
    elif tree.kind is not Kind.RECORD:
        return
    elif tree.record.style is Style.TYPED_DICT and type(value) is dict:
        known = tree.fields
        yield from ((2 * place + 1, known[key][1]) for place, key in enumerate(value) if key in known)
    elif type(value) is tree.cls and not _has_code(tree):
        constrained = [name for name, each in _pydantic_fields(tree.cls).items() if metadata_of(each)]
        own = attributes(value)
        yield from ((name, each) for name, each in tree.fields.values() if name in own.keys() - constrained)


def _pydantic_fields(cls: Any) -> dict[str, Any]:
    return getattr(cls, "__pydantic_fields__", {})


def _has_code(record: Tree) -> bool:
    """Whether encoding, decoding or copying an instance runs the application's code."""
    cls = record.cls
    if hasattr(cls, "__del__") or (record.record.has_code and not record.is_model):
        return True
    if (decorators := getattr(cls, "__pydantic_decorators__", None)) is None:
        return False
    is_custom = getattr(cls, "__pydantic_post_init__", None) or getattr(cls, "__pydantic_custom_init__", None)
    return bool(is_custom) or any(getattr(decorators, name, None) for name in _DECORATORS)


def alike(container: Any, items: Iterable[Any]) -> Any:
    """Return a container of the same kind with other items, which are pairs for a dictionary."""
    cls = type(container)
    if cls is defaultdict:
        return defaultdict(container.default_factory, items)
    if cls is Counter:
        return Counter(dict(items))
    return deque(items, container.maxlen) if cls is deque else cls(items)


def at(value: Any, path: Path) -> Any:
    """Return what a shell, or its decoded copy, has at a path."""
    for step in path:
        if isinstance(step, str):
            value = getattr(value, step)
        elif isinstance(value, dict):
            value = next(islice(value.values(), step // 2, None))
        else:
            value = value[step]
    return value


def with_value_at(value: Any, path: Path, new: Any) -> Any:
    """Return a copy of a shell that has something else at a path. Raises `Indivisible`."""
    if not path:
        return new
    step = path[0]
    new = with_value_at(at(value, (step,)), path[1:], new)
    if isinstance(step, str):
        return _with_attribute(value, step, new)
    if isinstance(value, dict):
        pairs = list(value.items())
        pairs[step // 2] = pairs[step // 2][0], new
        return alike(value, pairs)
    return alike(value, [new if place == step else each for place, each in enumerate(value)])


def _with_attribute(record: Any, name: str, new: Any) -> Any:
    if isinstance(record, tuple):
        return record._replace(**{name: new})  # type: ignore[attr-defined]
    other = copy(record)
    ours, theirs = attributes(record), attributes(other)
    is_alike = ours.keys() == theirs.keys() and all(theirs[key] is each for key, each in ours.items())
    if getattr(other, "__dict__", other) is getattr(record, "__dict__", record) or not is_alike:
        raise Indivisible  # The class has its own idea of a copy.
    set_attribute(other, name, new)
    return other
