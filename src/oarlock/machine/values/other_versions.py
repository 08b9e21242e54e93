"""`OtherVersions`: finds the log entries that another version of a class wrote with another meaning.

An entry is never translated, because it has only a checksum of its writer's types, and not every member knows
what that stands for. A member that does know refuses an entry that it would misread, and takes a peer's
state instead. A member that never learns it is corrected by the comparison of replicas, which goes by name.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence

from msgspec import Raw

from oarlock.machine.values.compatibility import (
    SILENT,
    Mismatch,
    Types,
    checksum,
    may_be_silent,
    mismatches,
    moved_names,
)
from oarlock.machine.values.pydantic_models import encode_value

_KEPT_BYTES_MAX = 1 << 20
_SHAPES_MAX = 1000


def translated_shape(parameters: Types) -> int:
    """Return the `Call.shape` of a call that a client with another class has translated to these types.

    It differs from the shape of the types themselves, because the call may still have unknown fields.
    """
    return checksum([parameters]) or 1


def numbers_differently(ours: Mapping[str, Types], theirs: Mapping[str, Types]) -> bool:
    """Whether two versions encode equal results or states differently, so that checksums differ, too."""
    return any(next(moved_names(own, theirs.get(name, [])), None) for name, own in ours.items())


class OtherVersions:
    """The parameters that a class's commands have in its other versions, as far as this member knows them."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, int], Types | None] = {}
        """By command and shape. The types are None if they cannot be misread."""
        self._unchecked: dict[tuple[str, int], set[bytes]] = defaultdict(set)
        """The arguments of applied entries whose shape is not known yet. No bytes stand for any arguments."""
        self._kept_bytes = 0

    def learn(self, ours: Mapping[str, Types], theirs: Mapping[str, Types]) -> str:
        """Note a version's parameters. Describe an applied entry that this code has misread, or return ""."""
        problem = ""
        for name in sorted(ours.keys() & theirs.keys()):
            own, written = ours[name], theirs[name]
            for shape in checksum(written) or 1, translated_shape(written):
                self._known[name, shape] = written if may_be_silent(own, written) else None
                for arguments in sorted(self._unchecked.pop((name, shape), ())):
                    found = mismatches(arguments, own, written) if arguments else moved_names(own, written)
                    if text := _silent(found):
                        problem = f"this code has misread a logged call of {name}: {text}"
        return problem

    def misreading(self, name: str, shape: int, arguments: Sequence[Raw], own: Types) -> str:
        """Describe how this code would misread an entry with another shape than its own, or return ""."""
        if (written := self._known.get((name, shape))) is not None:
            return _silent(mismatches(encode_value(arguments), own, written))
        if (name, shape) not in self._known and may_be_silent(own[1:], []):
            self._keep((name, shape), encode_value(arguments))
        return ""

    def _keep(self, key: tuple[str, int], arguments: bytes) -> None:
        if key not in self._unchecked and len(self._unchecked) >= _SHAPES_MAX:
            return
        if self._kept_bytes + len(arguments) > _KEPT_BYTES_MAX:
            arguments = b""
        if arguments not in self._unchecked[key]:
            self._unchecked[key].add(arguments)
            self._kept_bytes += len(arguments)


def _silent(found: Iterable[Mismatch]) -> str:
    return next((each.text for each in found if each.problem in SILENT), "")
