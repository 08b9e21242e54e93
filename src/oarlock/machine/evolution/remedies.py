"""`Remedies`: the lines of code with which a changed class can read what its earlier version has stored.

This only words a refusal, and never decides one. It compares all of both versions' types, so that the next
start does not fail for another change. Where a field is gone and a similar one is new, it suggests a rename.
"""

import json
from collections.abc import Collection, Iterable, Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from oarlock.machine.encoding.former_names import DECLARATION, by_former_names, former_names
from oarlock.machine.encoding.graph import attributes
from oarlock.machine.encoding.model_fields import annotation_of
from oarlock.machine.encoding.pydantic_models import is_model
from oarlock.machine.encoding.renames import records_in
from oarlock.machine.encoding.tags import TAG
from oarlock.machine.encoding.type_tree import Kind, Tree
from oarlock.machine.evolution.battery_types import BATTERIES, kind_of_value, with_batteries
from oarlock.machine.evolution.defaults import changed_default
from oarlock.machine.evolution.misfits import Misfit
from oarlock.machine.evolution.nodes import DICTIONARIES, Node, Types, field_names, is_listed
from oarlock.machine.evolution.schema import Schema
from oarlock.machine.evolution.source_lines import default_of_field, default_of_parameter
from oarlock.machine.evolution.translation import distinct
from oarlock.machine.versions import BUILT_IN, declared_by

_RECORDS = ("record", "array")
_FORMS = {
    **dict.fromkeys(("record", *DICTIONARIES), "map"),
    **dict.fromkeys(("array", "list", "tuple"), "array"),
}
"""The kinds of types that are stored as containers."""
_PARSED = ("decimal", "uuid", "datetime", "date", "time", "timedelta")
"""The kinds of types that can be stored as text."""
_ANNOTATIONS = {"none": "None", "any": "Any", "decimal": "Decimal", "uuid": "UUID", "map": "dict"}
_DEFAULTS = {
    "int": "0",
    "float": "0.0",
    "bool": "False",
    "str": '""',
    "bytes": 'b""',
    "decimal": "Decimal(0)",
}
_ACCEPT_STORED = (
    "An annotation has to accept the stored values, which keep their type until a command or an upgrade "
    "method converts them"
)
_NAMES_MAX = 20
"""The stored types may come from another member, so a message lists only so many lines for each class."""


class Remedies:
    """Collects the edits for one refusal.

    Args:
        machine: The class of the state machine.
        classes: The classes that the new types describe.
        version: The cluster's version of the state machine when the values were stored.
        problem: What has failed. A change that only some values fail for counts if this text names it.
    """

    def __init__(self, machine: type, classes: Iterable[type], version: int, problem: str) -> None:
        self._machine, self._version, self._problem = machine, version, problem
        self._classes = {each.__name__: each for each in (*classes, machine)}
        declared = declared_by(machine)
        self._retired = [name for name in declared.retired if declared.is_retired(name, version)]
        self._removed: dict[str, None] = {}
        self._renamed: dict[str, dict[str, str]] = {}
        """The former name of each new field, by the name of its class."""
        self._lines: dict[str, dict[str, str]] = {}
        """The line for each field or parameter, by the place where it belongs."""
        self._notes: dict[str, None] = {}
        self._misfits: dict[tuple[str, str], dict[tuple[Tree, type], Misfit]] = {}
        """The stored values that do not fit, by the names of their class and their field."""

    @property
    def problems(self) -> list[str]:
        """Describes one stored value of each field that does not fit."""
        return [str(next(iter(each.values()))) for each in self._misfits.values()][:_NAMES_MAX]

    def add_misfits(self, misfits: Iterable[Misfit]) -> None:
        """Note the stored values that do not fit, before their types are compared."""
        for each in misfits:
            record, key = each.place.record, each.place.key
            label = "" if record is None else record.cls.__name__
            found = self._misfits.setdefault((label, self._current(label, key)), {})
            found.setdefault((each.tree, type(each.value)), each)

    def compare_state(self, reader: Types, writer: Types, machine: object, path: str) -> None:
        """Add the edits for the state of a state machine without parts, or of the part with a path."""
        own = by_former_names(type(machine), attributes(machine)) | {"": machine}
        kinds = {name: kind_of_value(each) for name, each in own.items()}
        reader, writer = with_batteries(reader, kinds), with_batteries(writer, kinds)
        if reader[0].kind in BATTERIES and ("", "") in self._misfits:
            del self._misfits["", ""]  # The next part has the same key.
            annotation = self._battery_for(writer[0], reader[0], writer, reader)
            self._add_line(f"For the part {path or type(machine).__name__}", "", f"{annotation}()")
        self.compare(reader, writer)

    def compare(self, reader: Types, writer: Types, *, inside: bool = False) -> None:
        """Add the edits for the values of one type, and with `inside` for what only Pydantic knows of it."""
        reader, writer = distinct(reader), distinct(_with_current_labels(writer, reader))
        left, seen = [(writer[0], reader[0])], set[tuple[Node, Node]]()
        while left:
            meant, node = left.pop()
            if (meant, node) in seen:
                continue
            seen.add((meant, node))
            if meant.kind in _RECORDS and node.kind in _RECORDS and node.values:
                names = self._compare_records(meant, node, writer, reader).items()
                left += [(_type_of(name, meant, writer), _type_of(own, node, reader)) for name, own in names]
            elif meant.kind == node.kind == "enum":
                self._compare_enums(meant, node)
            elif inside and meant.inside and node.inside:
                left.append((writer[meant.inside], reader[node.inside]))
            elif "union" in (meant.kind, node.kind):
                left += _counterparts(_alternatives(meant, writer), _alternatives(node, reader))
            else:
                left += [
                    (writer[one], reader[own]) for one, own in zip(meant.inner, node.inner, strict=False)
                ]
            subclasses = {reader[each].label: reader[each] for each in node.subclasses}
            stored = (writer[each] for each in meant.subclasses)
            left += [(each, subclasses[each.label]) for each in stored if each.label in subclasses]

    def compare_hidden(self, tree: Tree, plain: object, described: Collection[type]) -> None:
        """Add the edits for the records in a stored value that only Pydantic knows, going by their keys."""
        stored: dict[Tree, dict[str, None]] = {}
        for record, each in records_in(tree, plain):
            if record.cls not in described and type(each) is dict:
                stored.setdefault(record, {}).update(dict.fromkeys(key for key in each if key != TAG))
        for record, keys in stored.items():
            self._classes.setdefault(record.cls.__name__, record.cls)
            writer = [Node("record", [1] * len(keys), [*keys]), Node("any")]
            self.compare(Schema(record.annotation).types, writer)

    def compare_parts(self, ours: Collection[str], theirs: Collection[str], owner: type) -> None:
        """Add the edits for the parts of one state machine."""
        gone = [name for name in theirs if name not in ours and name not in self._retired]
        new = [name for name in ours if name not in theirs]
        self._classes.setdefault(owner.__name__, owner)
        for name, own in zip(gone, new, strict=False):
            self._renamed.setdefault(owner.__name__, {})[self._current(owner.__name__, own)] = name
        self._removed |= dict.fromkeys(gone[len(new) :])

    def compare_commands(self, ours: Mapping[str, Types], theirs: Mapping[str, Types]) -> None:
        """Add the edits for the logged calls of another version, given the parameters of each command."""
        new = [name for name in ours if name not in theirs and not name.startswith(BUILT_IN)]
        for name, writer in theirs.items():
            if name in ours:
                self._compare_parameters(name, ours[name], writer)
            elif not (name.startswith(BUILT_IN) or name in self._retired):
                for heir in [each for each in new if len(ours[each][0].names) == len(writer[0].names)][:1]:
                    new.remove(heir)
                    self._notes["It looks as if you have renamed a command"] = None
                    self._add_line(f"Above {heir}", "", f'@oarlock.command(was="{name.rpartition(".")[2]}")')

    def _compare_parameters(self, command: str, reader: Types, writer: Types) -> None:
        self.compare(reader, writer, inside=True)
        place, (meant, node) = f"Among the parameters of {command}", (writer[0], reader[0])
        for position, name in enumerate(node.names):
            after = reader[node.inner[position]]
            if position >= len(meant.names):
                if name in node.required:
                    self._add_line(place, name, f"{name}: {self._with_default(after, reader)}")
            elif not _accepts(after, before := writer[meant.inner[position]], reader, writer):
                default = default_of_parameter(getattr(self._machine, command, None), name)
                annotation = self._with_stored(before, after, writer, reader)
                self._add_line(place, name, f"{name}: {annotation}{default}")
        for name, each in list(zip(meant.names, meant.inner, strict=True))[len(node.names) :]:
            self._notes["The log still has the arguments of a parameter that is gone"] = None
            annotation = _annotation(writer[each], writer).removesuffix(" | None")
            self._add_line(place, name, f"{name}: {annotation} | None = None")

    def remove(self, name: str) -> None:
        """Add a field that is gone, unless the types have explained it."""
        known = [each.rpartition(".")[2] for each in self._removed]
        known += [each for renamed in self._renamed.values() for each in renamed.values()]
        if name not in known:
            self._removed[name] = None

    def _compare_records(self, meant: Node, node: Node, writer: Types, reader: Types) -> dict[str, str]:
        """Add the edits for the fields of one class. Return the reader's name for each stored field."""
        label, common = node.label, field_names(meant, node, self._retired)
        gone = [name for name in meant.names if name not in common]
        new = [name for name in node.names if name not in common.values()]
        for name in [name for name in gone if not is_listed(self._retired, label, name)]:
            stored = _type_of(name, meant, writer)
            heirs = [
                (abs(node.names.index(own) - meant.names.index(name)), own)
                for own in new
                if _accepts(_type_of(own, node, reader), stored, reader, writer)
            ]
            if heirs:
                _, heir = min(heirs)  # Among several, the one in the nearest place is the most likely.
                common[name] = heir
                self._renamed.setdefault(label, {})[self._current(label, heir)] = name
                new.remove(heir)
            else:
                self._removed[f"{label}.{name}"] = None
        for name in new:
            if name in node.required or name in node.fresh:
                self._add_default(label, name, _type_of(name, node, reader), reader)
        for name, own in common.items():
            self._compare_fields(name, own, meant, node, writer, reader)
        return common

    def _compare_fields(
        self, name: str, own: str, meant: Node, node: Node, writer: Types, reader: Types
    ) -> None:
        """Add the edit for a field that both versions have, under the writer's name and the reader's own."""
        label = node.label
        before, after = _type_of(name, meant, writer), _type_of(own, node, reader)
        current = self._current(label, own)
        if before.kind in BATTERIES or after.kind in BATTERIES:
            if (label, current) in self._misfits:
                self._add_container(label, current, self._battery_for(before, after, writer, reader))
        elif annotation := self._retyped(label, current, before, after, writer, reader):
            default = default_of_field(self._classes.get(label, object), current)
            self._add_field(label, own, annotation + default)
        elif (text := changed_default(name, meant, node, writer, reader)) and text in self._problem:
            self._removed[f"{label}.{name}"] = None

    def _retyped(self, label: str, name: str, before: Node, after: Node, writer: Types, reader: Types) -> str:
        """Return an annotation that reads a field's stored values, or "" if there is none to suggest."""
        misfits = [*self._misfits.get((label, name), {}).values()]
        record, key = (misfits[0].place.record, misfits[0].place.key) if misfits else (None, "")
        tree = None if record is None else record.fields[key][1]
        if tree is not None and after.kind == "any":  # The description omits a type with constraints.
            reader = Schema(tree.annotation).types
            after = reader[0]
        if not _accepts(after, before, reader, writer, surely=bool(misfits) or name in self._problem):
            return self._with_stored(before, after, writer, reader)
        if tree is None:
            return ""
        if any(map(_is_constrained, misfits)):
            self._notes["A constraint has to wait until a command has corrected the stored values"] = None
            return _written(tree, [])
        if not (_is_vague(before, writer) or _is_vague(after, reader)):
            return ""  # The cause is inside the type, such as an enum member that is gone.
        self._notes[_ACCEPT_STORED] = None
        return _written(tree, misfits)

    def _battery_for(self, before: Node, after: Node, writer: Types, reader: Types) -> str:
        """Return the annotation that reads what was stored for an attribute that is or was a battery."""
        if before.kind == after.kind:
            pairs = [(writer[one], reader[own]) for one, own in zip(before.inner, after.inner, strict=True)]
            inner = [
                _annotation(own, reader)
                if _accepts(own, one, reader, writer, surely=True)
                else self._with_stored(one, own, writer, reader)
                for one, own in pairs
            ]
            return f"{after.kind}[{', '.join(inner)}]"
        self._notes[
            "Each battery is stored in its own way, so an attribute cannot become one or cease to be one. "
            "Keep the attribute as it was. To replace it, add one with another name, and move the content in "
            "an `@oarlock.upgrade` method"
        ] = None
        if before.kind in ("Counter", "Dict", "List", "Set"):
            self._notes[
                "The snapshot does not say whether a battery was a Dict, a Counter, a List or a Set, so "
                "check the name"
            ] = None
        return _annotation(before, writer)

    def _add_container(self, label: str, name: str, annotation: str) -> None:
        """Add the lines for an attribute whose initial value has to match its annotation."""
        kind = annotation.partition("[")[0]
        empty = {"dict": "{}", "list": "[]", **_DEFAULTS}.get(kind, f"{annotation}()")
        self._add_line(_body_of(label), name, f"{name}: {annotation}")
        empty = "None" if annotation.endswith(" | None") else empty
        self._add_line(f"In the __init__ of {label}", name, f"self.{name} = {empty}")

    def _compare_enums(self, meant: Node, node: Node) -> None:
        members = dict(zip(meant.names, meant.values, strict=True))
        for name, value in members.items():
            if name in node.names or (value in node.values and name not in self._problem):
                continue
            self._notes["Stored values need their enum members"] = None
            heirs = [own for own, each in zip(node.names, node.values, strict=True) if each == value]
            if heirs and heirs[0] not in members:
                self._notes[f"{name} becomes an alias, which is only right if you have renamed it"] = None
                self._add_line(_body_of(node.label), name, f"{name} = {heirs[0]}")
            else:
                if new := next((own for own in node.names if own not in members), None):
                    self._notes[f"If you have renamed {name} to {new}, write `{name} = {new}` instead"] = None
                self._add_line(
                    _body_of(node.label), name, f"{name} = {_literal(_unused(node) if heirs else value)}"
                )

    def _add_default(self, label: str, name: str, node: Node, types: Types) -> None:
        cls = self._classes.get(label, object)
        if node.kind == "any" and is_model(
            cls
        ):  # The description omits the type of a field with constraints.
            types = Schema(annotation_of(cls.model_fields[self._current(label, name)])).types  # type: ignore[attr-defined]
            node = types[0]
        if issubclass(cls, dict):
            self._notes["The stored dictionaries lack a new key"] = None
            self._add_field(label, name, f"NotRequired[{_annotation(node, types)}]")
        else:
            self._add_field(label, name, self._with_default(node, types))

    def _with_default(self, node: Node, types: Types) -> str:
        """Return an annotation with a default."""
        self._notes["What is new needs a constant default, which the stored values get"] = None
        annotation = _annotation(node, types)
        if node.kind in _DEFAULTS:
            return f"{annotation} = {_DEFAULTS[node.kind]}"
        if node.kind == "enum":
            return f"{annotation} = {node.label}.{node.names[0]}"
        return f"{annotation.removesuffix(' | None')} | None = None"

    def _with_stored(self, before: Node, after: Node, writer: Types, reader: Types) -> str:
        """Return an annotation that accepts the stored values, and the new type too if that is possible."""
        self._notes[_ACCEPT_STORED] = None
        stored = _alternatives(before, writer)
        lacking = [each for each in stored if not _accepts(after, each, reader, writer, surely=True)]
        # A union cannot have two alternatives that are stored alike.
        if {*map(_form, lacking)}.isdisjoint(map(_form, _alternatives(after, reader))):
            return " | ".join([_annotation(after, reader), *(_annotation(each, writer) for each in lacking)])
        return _annotation(before, writer)

    def _add_field(self, label: str, stored: str, annotation: str) -> None:
        name = self._current(label, stored)
        self._add_line(_body_of(label), name, f"{name}: {annotation}")

    def _add_line(self, place: str, name: str, line: str) -> None:
        self._lines.setdefault(place, {})[name] = line

    def _current(self, label: str, stored: str) -> str:
        """Return the name of the attribute that is stored under a name."""
        cls = self._classes.get(label, object)
        keys = getattr(cls, "__struct_encode_fields__", ())
        names = dict(zip(keys, getattr(cls, "__struct_fields__", ()), strict=True))
        return (names | {each: name for name, each in former_names(cls).items()}).get(stored, stored)

    def __str__(self) -> str:
        """Return the advice, which ends with the lines, or "" if none is known."""
        notes, blocks = [*self._notes], []
        places = {place: [*lines.values()][:_NAMES_MAX] for place, lines in self._lines.items()}
        for label, renamed in self._renamed.items():
            declared = {**former_names(self._classes.get(label, object)), **renamed}
            places.setdefault(_body_of(label), []).append(f"{DECLARATION} = {_literal(declared)}")
        for place, lines in places.items():
            blocks += [f"{place}, write:", *(f"    {each}" for each in lines)]
        if self._renamed:
            label, renamed = next(iter(self._renamed.items()))
            example = {f"{label}.{next(iter(renamed.values()))}": self._version}
            notes.append(
                "It looks as if you have renamed a field. If the new one is unrelated, delete the stored "
                f"values instead, with retired={_literal(example)} in the class statement of "
                f"{self._machine.__name__}"
            )
        if self._removed:
            notes.append(
                "`retired` deletes the stored values for good. If you have renamed a field, give its class "
                f'{DECLARATION} = {{"new_name": "old_name"}} instead'
            )
            removed = dict.fromkeys([*self._removed][:_NAMES_MAX], self._version)
            retired = {**declared_by(self._machine).retired, **removed}
            blocks += [
                f"In the class statement of {self._machine.__name__}, write:",
                f"    retired={_literal(retired)}",
            ]
        return "\n".join([*(f"{each}." for each in notes), *blocks]) if blocks else ""


def _body_of(label: str) -> str:
    return f"In the body of {label}"


def _literal(value: object) -> str:
    return json.dumps(value, ensure_ascii=False) if isinstance(value, dict | str) else repr(value)


def _unused(enum: Node) -> object:
    """Return a value that no member of an enum has. Members are read by name, so any value will do."""
    highest = max(enum.values, key=lambda each: (len(str(each)), str(each)))
    return highest + 1 if type(highest) is int else f"{highest}_"


def _with_current_labels(writer: Types, reader: Types) -> Types:
    """Give each stored class whose name is gone the name of the new class that resembles it most."""
    ours, theirs = {each.label for each in reader}, {each.label for each in writer}
    new = [each for each in reader if each.label not in theirs]
    found = [*writer]
    for place, node in enumerate(writer):
        alike = [(len({*node.names} & {*own.names}), own.label) for own in new if _form(own) == _form(node)]
        common, label = max(alike, default=(0, ""))
        if common and node.label and node.label not in ours:
            found[place] = replace(node, label=label)
    return found


def _is_vague(node: Node, types: Types) -> bool:
    """Whether a description omits a type, outside of the classes that it names."""
    if node.kind in _RECORDS:
        return False
    return node.kind == "any" or any(_is_vague(types[each], types) for each in node.inner)


def _is_constrained(misfit: Misfit) -> bool:
    """Whether msgspec checks a constraint for a value. Those of a model do not keep it from loading."""
    metadata = [each for tree in (misfit.tree, *misfit.tree.inner) for each in tree.metadata]
    return misfit.place.model is None and any(isinstance(each, msgspec.Meta) for each in metadata)


def _written(tree: Tree, misfits: Collection[Misfit]) -> str:
    """Return how a type is written without its constraints, and with the classes of some stored values."""
    inner = [] if tree.kind is Kind.RECORD else [_written(each, misfits) for each in tree.inner]
    if tree.kind is Kind.CHOICE:
        own = " | ".join(inner)
    elif inner:
        inner += ["..."] * (tree.kind is Kind.ITEMS and tree.cls is tuple)
        own = f"{_name_of(tree.cls)}[{', '.join(inner)}]"
    else:
        own = _name_of(tree.cls or tree.annotation)
    return " | ".join([own, *(_name_of(type(each.value)) for each in misfits if each.tree is tree)])


def _name_of(annotation: Any) -> str:
    if annotation is type(None):
        return "None"
    return annotation.__name__ if isinstance(annotation, type) else str(annotation).replace("typing.", "")


def _type_of(name: str, node: Node, types: Types) -> Node:
    return types[node.inner[node.names.index(name)]]


def _alternatives(node: Node, types: Types) -> list[Node]:
    if node.kind != "union":
        return [node]
    return [each for place in node.inner for each in _alternatives(types[place], types)]


def _counterparts(stored: list[Node], ours: list[Node]) -> list[tuple[Node, Node]]:
    """Pair the alternatives of two unions, by the names of their classes if there is a choice."""
    pairs = []
    for each in stored:
        alike = [own for own in ours if _form(own) == _form(each)]
        pairs += [(each, own) for own in alike if len(alike) == 1 or own.label == each.label]
    return pairs


def _form(node: Node) -> str:
    """Return how the values of a type are stored, as far as that tells the alternatives of a union apart."""
    if node.kind in ("enum", "flag", "literal"):
        return type(next(iter(node.values), "")).__name__
    return "str" if node.kind in (*_PARSED, "bytes") else _FORMS.get(node.kind, node.kind)


def _accepts(node: Node, stored: Node, reader: Types, writer: Types, *, surely: bool = False) -> bool:
    """Whether a type can read the values of another one. The fields of a record are compared separately.

    Args:
        surely: Whether it has to read all values, and not just some, as a `UUID` does for a `str`.
    """
    if "union" in (node.kind, stored.kind):
        return all(
            any(_accepts(own, each, reader, writer, surely=surely) for own in _alternatives(node, reader))
            for each in _alternatives(stored, writer)
            if surely or each.kind != "none"
        )
    if "any" in (node.kind, stored.kind) or (node.kind in _RECORDS and stored.kind in _RECORDS):
        return True
    if node.kind == stored.kind:
        pairs = zip(node.inner, stored.inner, strict=False)
        return all(_accepts(reader[own], writer[each], reader, writer, surely=surely) for own, each in pairs)
    if stored.kind in ("int", "float") and node.kind in ("float", "decimal"):
        return True
    return _form(node) == _form(stored) and (node.kind in ("str", "int") or not surely)


def _annotation(node: Node, types: Types) -> str:
    """Return how a type is written."""
    if node.label:
        return node.label
    if node.kind == "literal":
        return f"Literal[{', '.join(map(_literal, node.values))}]"
    inner = [_annotation(types[each], types) for each in node.inner]
    if node.kind == "union":
        return " | ".join(inner)
    name = _ANNOTATIONS.get(node.kind, node.kind)
    return f"{name}[{', '.join(inner)}]" if inner else name
