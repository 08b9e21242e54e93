"""Matches the members of two versions of an enum by name, also where a Pydantic model hides the enum."""

from collections.abc import Iterator
from itertools import product
from typing import Any, NamedTuple

from oarlock.machine.evolution.nodes import (
    ENUMS,
    Node,
    Types,
    Untranslatable,
    values_by_name,
)


def keeps_members(meant: Node, node: Node) -> bool:
    """Whether the reader's enum has all of the writer's members, with the same values."""
    return values_by_name(meant).items() <= values_by_name(node).items()


def member_value(value: Any, meant: Node, node: Node) -> Any:
    """Return the reader's value for the enum member or the flags that a stored value stands for.

    A value that the reader does not know in any way is returned as it is, for decoding to reject.

    Raises:
        Untranslatable: The name is gone, and the value belongs to another member.
    """
    if keeps_members(meant, node):
        return value
    if meant.kind == "flag" and type(value) is int:
        return _flags(value, meant, node)
    for each in meant.values:
        if value == each:
            return _by_name(each, meant, node)
        if value == str(each):  # Pydantic writes the keys of a dictionary as text
            return str(_flags(each, meant, node) if meant.kind == "flag" else _by_name(each, meant, node))
    return value


def _by_name(value: Any, meant: Node, node: Node) -> Any:
    names, ours = names_of(value, meant), values_by_name(node)
    found = {ours[name] for name in names if name in ours}
    if len(found) > 1:
        raise Untranslatable(
            f"{' and '.join(names)} were stored as one member of {node.label}, but are no longer aliases: "
            "remove the alias in one deployment, and add the new member in the next"
        )
    if found:
        return found.pop()
    if not (heirs := names_of(value, node)) or _is_renamed(value, meant, node):
        return value
    raise Untranslatable(
        f"{node.label} has no member {names[0]}, which would be read as {heirs[0]}: keep the member, or if "
        f"you have renamed it, keep its name as an alias, as in {names[0]} = NEW_NAME"
    )


def _is_renamed(value: Any, meant: Node, node: Node) -> bool:
    """Whether a value that has lost its name certainly stands for the same member.

    A text identifies its member by itself. A number may have been counted by `auto()`, so it does so only if
    nothing but names has changed.
    """
    if any(name in meant.names for name in names_of(value, node)):
        return False
    ours = values_by_name(node)
    return isinstance(value, str) or (
        {*meant.values} == {*node.values}
        and all(ours.get(name, each) == each for name, each in values_by_name(meant).items())
    )


def _flags(value: int, meant: Node, node: Node) -> int:
    found, unnamed = 0, value
    # A combination counts only for the bits that have no name of their own.
    for each in sorted({*meant.values}, key=int.bit_count):
        if each & unnamed and each & value == each:
            found |= _by_name(each, meant, node)
            unnamed &= ~each
    ours = values_by_name(node)
    if unnamed and any(ours.get(name, each) != each for name, each in values_by_name(meant).items()):
        raise Untranslatable(f"the value {value} of {node.label} has bits without a name: keep the values")
    return found | unnamed


class Renumbered(NamedTuple):
    """An enum that has changed."""

    before: Node
    after: Node
    place: str
    """The name of the innermost field that has it, or "" if it may be anywhere."""


def hidden_enums(meant: Node, node: Node, writer: Types, reader: Types) -> list[Renumbered]:
    """Return the enums that have changed, if the writer's or the reader's type hides any."""
    if not (meant.hidden or node.hidden):
        return []
    theirs, ours = _enums_below(meant, writer), _enums_below(node, reader)
    # compat-data: 0.3 hides enums, but may have them in another place
    if meant.kind == "any" and not theirs:
        theirs = {place: _namesakes(enums, writer) for place, enums in ours.items()}
    found = []
    for place, enums in theirs.items():
        labels = {each.label for each in enums}
        elsewhere = [each for others in ours.values() for each in others if each.label in labels]
        pairs = _paired(enums, ours.get(place, elsewhere))
        found += [Renumbered(*pair, place) for pair in pairs if not keeps_members(*pair)]
    return found


def _enums_below(node: Node, types: Types) -> dict[str, list[Node]]:
    """Return the enums that a type reaches, by the name of the innermost field that has them."""
    found: dict[str, list[Node]] = {}
    left, seen = [("", node)], set[tuple[str, int]]()
    while left:
        place, node = left.pop()
        for each in [node] if node.kind in ENUMS else node.hidden:
            for name in each.places or [""]:
                found.setdefault(name or place, []).append(each)
        names = node.names if node.kind == "record" else [place] * len(node.inner)
        inner = [*zip(names, node.inner, strict=False), *((place, each) for each in node.subclasses)]
        left += [(name, types[each]) for name, each in reversed(inner) if (name, each) not in seen]
        seen.update(inner)
    return found


def _namesakes(enums: list[Node], types: Types) -> list[Node]:
    """Return the enums among some types that have the name of one of these, unless that one is among them."""
    found = []
    for own in enums:
        same = [each for each in types if each.kind in ENUMS and each.label == own.label]
        found += [] if any(keeps_members(each, own) for each in same) else same
    return found


def _paired(theirs: list[Node], ours: list[Node]) -> list[tuple[Node, Node]]:
    """Pair the enums of one place by their names, and the rest by their order, or else in every way."""
    pairs: list[tuple[Node, Node]] = []
    for label in dict.fromkeys(each.label for each in theirs):
        before, after = ([each for each in side if each.label == label] for side in (theirs, ours))
        if not after:  # The class may have been renamed.
            before, after = (
                [each for each in side if all(each.label != known.label for known in other)]
                for side, other in ((theirs, ours), (ours, theirs))
            )
        pairs += zip(before, after, strict=True) if len(before) == len(after) else product(before, after)
    return pairs


def hidden_renumbering(value: Any, meant: Node, node: Node, writer: Types, reader: Types) -> str:
    """Describe a hidden enum member that a plain value may contain, and that the reader would misread."""
    for before, after, place in hidden_enums(meant, node, writer, reader):
        kinds = {str, *map(type, before.values)}
        for each in _scalars(value, place):
            try:
                if type(each) not in kinds or member_value(each, before, after) == each:
                    continue
            except Untranslatable as error:
                return str(error)
            return (
                f"{after.label} has other values than before, and it is not known where a model with "
                "constraints, serializers, extra fields or a root has stored it: keep the values"
            )
    return ""


def _scalars(value: Any, place: str) -> Iterator[Any]:
    """Yield the scalars below each key with this name, or all of them if the name is ""."""
    left = [(value, not place)]
    while left:
        each, is_inside = left.pop()
        if type(each) is dict:
            left += [(key, is_inside) for key in each]
            left += [(item, is_inside or key == place) for key, item in each.items()]
        elif type(each) in (list, tuple):
            left += [(item, is_inside) for item in each]
        elif is_inside:
            yield each


def names_of(value: Any, node: Node) -> list[str]:
    """Return the name of an enum member, and its aliases."""
    return [name for name, each in values_by_name(node).items() if each == value]
