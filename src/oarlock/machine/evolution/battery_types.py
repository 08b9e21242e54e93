"""Describes a battery as its user knows it, such as `Dict[str, int]`, and not as its snapshot is laid out."""

from collections.abc import Mapping

from msgspec.structs import replace

from oarlock.machine.evolution.nodes import Node, Types

BATTERIES = ("Counter", "Dict", "List", "Locks", "Queue", "Set")
"""The kinds of the types that `with_batteries` adds."""


def kind_of_value(value: object) -> str:
    """Return the kind of a battery, or of the one that resembles a plain container, or ""."""
    names = (base.__name__.capitalize() for base in type(value).__mro__)
    return next((name for name in names if name in BATTERIES), "")


def with_batteries(types: Types, kinds: Mapping[str, str]) -> Types:
    """Return some types in which each battery has its name as its kind, and its type arguments inside it.

    Args:
        kinds: The kind that each attribute has now, and under "" that of the whole. A snapshot does not tell
            a `Dict` from a `Counter`, or a `List` from a `Set`.
    """
    found = [_battery(types[0], types, kinds.get("", "")) or types[0], *types[1:]]
    for place, node in enumerate(types):
        if node.kind != "record":
            continue
        found[place] = record = replace(node, inner=[*node.inner])
        record.local = node.local
        for position, name in enumerate(node.names):
            if battery := _battery(types[node.inner[position]], types, kinds.get(name, "")):
                record.inner[position] = len(found)
                found.append(battery)
    return found


def _battery(node: Node, types: Types, kind: str) -> Node | None:
    if (node.kind, node.label, node.names[:1]) != ("array", "Stored", ["maxsize"]):
        return None
    fields = {name: types[each] for name, each in zip(node.names, node.inner, strict=True)}
    if "entries" in fields:
        entry = types[fields["entries"].inner[0]]
        return Node("Queue", [entry.inner[entry.names.index("item")]])
    if "items" not in fields:
        return Node("Locks")
    item = types[fields["items"].inner[0]]
    if item.kind != "tuple" or len(item.inner) != 2 or kind in ("List", "Set"):
        return Node("Set" if kind == "Set" else "List", fields["items"].inner)
    if kind == "Counter" and types[item.inner[1]].kind == "int":
        return Node("Counter", item.inner[:1])
    return Node("Dict", item.inner)
