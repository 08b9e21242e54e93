"""`OtherVersions`: finds the log entries that another version of a class wrote with another meaning.

An entry is never translated, because it has only a checksum of its writer's types, and not every member knows
what that stands for. A member that does know refuses an entry that it would misread, and takes a peer's
state instead. A member that learns it too late, or never, is corrected by the comparison of replicas, which
goes by name and needs a majority.
"""

from collections.abc import Mapping, Sequence

from msgspec import Raw

from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.unordered_checksum import checksum
from oarlock.machine.evolution.compatibility import SILENT, may_be_silent, mismatches
from oarlock.machine.evolution.nodes import Types
from oarlock.machine.evolution.translation import Translation


def translated_shape(parameters: Types) -> int:
    """Return the `Call.shape` of a call that a client with another class has translated to these types.

    It differs from the shape of the types themselves, because the call may still have unknown fields.
    """
    return checksum([parameters]) or 1


def numbers_differently(ours: Mapping[str, Types], theirs: Mapping[str, Types]) -> bool:
    """Whether two versions encode equal results or states differently, so that checksums differ, too."""
    return any(Translation(own, theirs.get(name, [])).moves_names for name, own in ours.items())


class OtherVersions:
    """The parameters that a class's commands have in its other versions, as far as this member knows them."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, int], Types | None] = {}
        """By command and shape. The types are None if they cannot be misread."""
        self.parameters: dict[str, Types] = {}
        """The parameters of each command in the first other version that was known."""

    def learn(self, ours: Mapping[str, Types], theirs: Mapping[str, Types]) -> None:
        """Note a version's parameters, for the entries that are yet to be applied."""
        self.parameters = self.parameters or dict(theirs)
        for name in ours.keys() & theirs.keys():
            own, written = ours[name], theirs[name]
            for shape in checksum(written) or 1, translated_shape(written):
                self._known[name, shape] = written if may_be_silent(own, written) else None

    def misreading(self, name: str, shape: int, arguments: Sequence[Raw], own: Types) -> str:
        """Describe how this code would misread an entry with another shape than its own, or return ""."""
        if (written := self._known.get((name, shape))) is None:
            return ""
        found = mismatches(encode_value(arguments), own, written)
        return next((each.text for each in found if each.problem in SILENT), "")
