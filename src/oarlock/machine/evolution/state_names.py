"""The names that occur in a state's types. A version that lacks one may drop a part of the state."""

from msgspec.structs import replace

from oarlock.machine.evolution.nodes import ClassSchema, Types


def names_in(state: dict[str, Types]) -> set[tuple[str, str, str]]:
    """Return the parts, fields and enum members of a state, each as (part, path of its owner, name)."""
    found = {("", "", name) for path in state for name in path.split(".") if name}
    for part, types in state.items():
        left, seen = [("", 0)], set[int]()
        while left:
            path, place = left.pop()
            if place not in seen:
                seen.add(place)
                node = types[place]
                found.update((part, path, name) for name in node.names)
                names = node.names or [""] * len(node.inner)
                left += [(path + name, each) for name, each in zip(names, node.inner, strict=False)]
    return found


def with_names_of(own: ClassSchema, other: ClassSchema) -> ClassSchema:
    """Return another version's schema, with those of this one's names that it has under a second path.

    `names_in` lists a class only under the first path that it finds, which may differ between versions.
    """
    if other is own:
        return own
    found = [
        (part, path, name)
        for part, path, name in sorted({*own.names} - {*other.names})
        if other.state.get(part) and _has_name(other.state[part], path, name)
    ]
    return replace(other, names=[*other.names, *found])


def _has_name(types: Types, path: str, name: str) -> bool:
    left, seen = [(path, 0)], set[tuple[str, int]]()
    while left:
        if (step := left.pop()) in seen:
            continue
        seen.add(step)
        rest, node = step[0], types[step[1]]
        if not rest and name in node.names:
            return True
        fields = zip(node.names or [""] * len(node.inner), node.inner, strict=False)
        left += [(rest.removeprefix(field), each) for field, each in fields if rest.startswith(field)]
    return False
