"""`walk`: finds what each of many functions may use, and looks at everything only once.

Any name in a reached function may refer to the attribute of that name in any reached *scope*, such as a class
or a module. One command can thus reach most of a large program, and the others reach nearly the same. So all
*roots* are followed together. A set of roots is an integer, with a bit for each of them.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

_ALL_ROOTS = -1


@dataclass(slots=True)
class Names:
    """The names that some code uses."""

    names: Iterable[str]


@dataclass(slots=True)
class Scope:
    """A namespace in which the names are looked up."""

    attributes: Mapping[str, Any]


@dataclass(slots=True)
class Value:
    """An object with the name under which it was found."""

    name: str
    value: Any


@dataclass(slots=True)
class Definition:
    """A function, a class or a module, which is followed only under the first of its names."""

    name: str
    value: Any


@dataclass(slots=True)
class Only:
    """Links that count only for some roots."""

    roots: int
    links: Iterable[Link]


@dataclass(slots=True)
class Finding:
    """A part of the result."""

    value: Any


Link = Names | Scope | Value | Definition | Only | Finding
Follow = Callable[[Value | Definition], Iterable[Link]]


def set_of(roots: Iterable[int]) -> int:
    """Return the set of some different roots, given their numbers."""
    return sum(1 << each for each in roots)


def roots_in(roots: int) -> list[int]:
    """Return the numbers of the roots in a set."""
    numbers = []
    while roots:
        numbers.append(highest := roots.bit_length() - 1)
        roots ^= 1 << highest
    return numbers


def walk(start: Iterable[Only], follow: Follow) -> dict[Any, int]:
    """Return the value of each `Finding` with the roots that lead to it."""
    graph = _Graph(follow)
    for each in graph.nodes_of(start):
        graph.reach(each, _ALL_ROOTS)
    graph.spread()
    return {value: node.roots for value, node in graph.findings.items()}


class _Node:
    """Something that roots reach.

    Attributes:
        link: What it stands for, until that has been followed.
        successors: What its roots reach, too.
        lookups: For a name, the reached scopes that have it, and for a scope, its reached names; each with
            the attribute. Only a root that reaches both the name and the scope reaches the attribute.
    """

    __slots__ = ("admitted", "is_queued", "link", "lookups", "roots", "successors")

    def __init__(self, link: Link | None = None, admitted: int = _ALL_ROOTS) -> None:
        self.link, self.admitted, self.roots, self.is_queued = link, admitted, 0, False
        self.successors: Sequence[_Node] = ()
        self.lookups: list[tuple[_Node, _Node]] = []


class _Graph:
    """The nodes that have been found so far."""

    def __init__(self, follow: Follow) -> None:
        self._follow = follow
        self.findings = defaultdict[Any, _Node](_Node)
        self._names: dict[str, _Node] = {}
        self._objects: dict[object, _Node] = {}
        """The scopes, values and definitions, by the identity of their objects."""
        self._alive: list[object] = []
        """Those objects, whose identities must not be reused."""
        self._unnamed = defaultdict[str, list[tuple[_Node, Any]]](list)
        """The scopes and values of the attributes whose name no root has reached yet."""
        self._queue = deque[_Node]()

    def nodes_of(self, links: Iterable[Link]) -> list[_Node]:
        nodes = []
        for link in links:
            match link:
                case Value():
                    nodes.append(self._object((link.name, id(link.value)), link))
                case Finding():
                    nodes.append(self.findings[link.value])
                case Definition():
                    nodes.append(self._object(id(link.value), link))
                case Names():
                    nodes += map(self._name, link.names)
                case Scope():
                    nodes.append(self._object((Scope, id(link.attributes)), link))
                case Only():
                    nodes.append(_Node(link, link.roots))
        return nodes

    def _object(self, key: object, link: Link) -> _Node:
        if (node := self._objects.get(key)) is None:
            node = self._objects[key] = _Node(link)
            self._alive.append(link)
        return node

    def _name(self, name: str) -> _Node:
        if (node := self._names.get(name)) is None:
            node = self._names[name] = _Node()
            for scope, value in self._unnamed.pop(name, ()):
                self._connect(scope, name, value)
        return node

    def _open(self, scope: _Node, attributes: Mapping[str, Any]) -> None:
        for name, value in [*attributes.items()]:
            if name in self._names:
                self._connect(scope, name, value)
            else:
                self._unnamed[name].append((scope, value))

    def _connect(self, scope: _Node, name: str, value: Any) -> None:
        name_node, attribute = self._names[name], self._object((name, id(value)), Value(name, value))
        scope.lookups.append((name_node, attribute))
        name_node.lookups.append((scope, attribute))

    def reach(self, node: _Node, roots: int) -> None:
        if (together := node.roots | (roots & node.admitted)) != node.roots:
            node.roots = together
            if not node.is_queued:
                node.is_queued = True
                self._queue.append(node)

    def spread(self) -> None:
        """Pass the roots on. Going breadth first lets most of them arrive at a node together."""
        while self._queue:
            node = self._queue.popleft()
            node.is_queued = False
            link, node.link = node.link, None
            if isinstance(link, Value | Definition):
                node.successors = self.nodes_of(self._follow(link))
            elif isinstance(link, Scope):
                self._open(node, link.attributes)
            elif isinstance(link, Only):
                node.successors = self.nodes_of(link.links)
            for successor in node.successors:
                self.reach(successor, node.roots)
            for partner, attribute in node.lookups:
                self.reach(attribute, node.roots & partner.roots)
