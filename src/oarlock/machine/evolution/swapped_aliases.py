"""Keeps values from being read with other types than Oarlock 0.11 has given an alias.

That release took `Table[Decimal, str]`, with `type Table[V, K] = dict[K, V]`, for `dict[Decimal, str]`. Its
values often decode under both types, with different meanings. The writer's types show which one it had.
"""

# compat-data: 0.11

from collections.abc import Callable, Collection
from functools import reduce
from operator import or_
from typing import Any, TypeVar, get_args, get_origin

from oarlock.machine.annotations import Swap, parts_of, substituted
from oarlock.machine.evolution.nodes import Misreading, Node, Types


def misreading_of(swap: Swap, describe: Callable[[Any], Types]) -> Misreading:
    """Describe both readings of an alias. Raises `TypeError` if one of them cannot be stored."""
    generic = frozenset(getattr(get_origin(each), "__name__", "") for each in parts_of(swap.meant))
    meant, former = describe(swap.meant), describe(swap.former)
    outlines = [_outlines(each[0], each, generic) for each in (meant, former)]
    return Misreading(outlines[0], outlines[1], generic, advice_for(swap))


def advice_for(swap: Swap) -> str:
    former, meant = (_without_parameters(each, swap.written) for each in (swap.former, swap.meant))
    return (
        f"Oarlock 0.11 took {swap.written} for {former}. Replace the alias by that type to keep the "
        f"values of that release as they were, or by {meant} to read them as that"
    )


def _without_parameters(hint: Any, written: Any) -> Any:
    """Replace the unbound parameters of an alias, which are undefined outside it, by what they accept."""
    given = [part for each in get_args(written) for part in parts_of(each)]
    unbound = [each for each in parts_of(hint) if isinstance(each, TypeVar) and each not in given]
    return substituted(hint, {each: _accepted_by(each) for each in unbound})


def _accepted_by(variable: TypeVar) -> Any:
    try:
        return variable.__bound__ or reduce(or_, variable.__constraints__ or [Any])
    except NameError, TypeError:  # Only type checkers know the bound.
        return Any


def mark(types: Types, misreading: Misreading) -> None:
    """Note a misreading in the types that may have come from its alias."""
    for node in types:
        if misreading.meant <= _outlines(node, types, misreading.generic):
            node.local = node.local._replace(misreadings=(*node.local.misreadings, misreading))


def swap_between(one: Node, own: Types, other: Node, others: Types) -> str:
    """Return the problem if two types are the two readings of an alias, in either order, or else ""."""
    for node, theirs, types in ((one, other, others), (other, one, own)):
        for each in node.local.misreadings:
            found = _outlines(theirs, types, each.generic)
            if each.former <= found and not each.meant <= found:
                return each.advice
    return ""


def _outlines(node: Node, types: Types, generic: Collection[str]) -> frozenset[str]:
    """Return a text for each alternative of a type. Only the fields of some classes are a part of it."""
    inner = [types[each] for each in node.inner]
    if node.kind == "union":
        return frozenset().union(*(_outlines(each, types, generic) for each in inner))
    if node.kind not in ("record", "array"):
        parts: list[Any] = [sorted(_outlines(each, types, generic)) for each in inner]
        parts += node.values if node.kind == "literal" else []
    elif node.label in generic:
        rest = {*generic} - {node.label}  # The class may be recursive.
        fields = zip(node.names, inner, strict=False)
        parts = sorted((name, sorted(_outlines(each, types, rest))) for name, each in fields)
    else:
        parts = []
    return frozenset([f"{node.kind} {node.label} {parts}"])
