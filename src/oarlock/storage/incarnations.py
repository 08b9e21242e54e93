"""Records the data directory IDs (*incarnations*) of a cluster's initial members, in the file FOUNDING.

An incarnation is a random number in an initial member's data directory. A member that reconnects with a
different data directory ID has lost its data, and is rejected: `oarlock.node.bootstrap` explains the rule.

The file is missing if the log was restored from a backup or created by an early build of 0.1. Without the
file FOUNDING, a member cannot detect that another initial member has lost its data.
"""

from collections.abc import Iterable
from random import Random, SystemRandom
from typing import Annotated

import msgspec

from oarlock.errors import DataLost
from oarlock.raft.types import NodeId
from oarlock.storage.datadir import DataDir, unusable

_FILE = "FOUNDING"


_Number = Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{1,16}$")]


class _IncarnationsFile(msgspec.Struct, frozen=True):
    """The content of the file FOUNDING in a data directory.

    Member IDs and data directory IDs are in hexadecimal.
    """

    incarnation: _Number
    bound: dict[_Number, Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{0,16}$")]]
    """The first data directory ID that was received from each other initial member, or ""."""
    takes_part: bool = False
    """Whether this member has started to participate in Raft."""


class Incarnations:
    """Records each initial member's data directory ID (*incarnation*), to detect data loss.

    An incarnation is a random number in an initial member's data directory, so it changes when the data is
    lost.

    Args:
        directory: this member's data directory, or None to keep everything in memory.
        others: IDs of the other initial members; empty if this member is not an initial member.
        random: generates the data directory ID. Only the simulator passes `random`.

    Raises:
        DataLost: this member has participated before, but its log is missing.
    """

    def __init__(
        self, directory: DataDir | None, others: Iterable[NodeId], random: Random | None = None
    ) -> None:
        self._directory = directory
        self._content = None if directory is None else directory.read(_FILE, _IncarnationsFile)
        has_log = directory is not None and directory.has_log()
        bound = {f"{founder:x}": "" for founder in others}
        if self._content is None and bound and not has_log:
            self._store(_IncarnationsFile(f"{(random or SystemRandom()).getrandbits(64) or 1:x}", bound))
        elif directory is not None and self._content is not None and self._content.takes_part and not has_log:
            raise DataLost(f"{directory.path}: this member has lost its data: the log is missing")

    @property
    def unconfirmed(self) -> int:
        """This member's incarnation (data directory ID) until bootstrap completes, and 0 afterwards."""
        content = self._content
        return 0 if content is None or content.takes_part else int(content.incarnation, 16)

    @property
    def takes_part(self) -> bool:
        return self._content is None or self._content.takes_part

    def known(self, own: NodeId) -> dict[NodeId, int]:
        """Return the known data directory IDs of the initial members, including this member's own."""
        if self._content is None:
            return {}
        named = {**self._content.bound, f"{own:x}": self._content.incarnation}
        return {int(name, 16): int(value, 16) for name, value in named.items() if value.strip("0")}

    def begin(self) -> None:
        """Record that this member has finished bootstrapping, and participates in Raft from now on."""
        if self._content is not None and not self._content.takes_part:
            self._store(msgspec.structs.replace(self._content, takes_part=True))

    def bind(self, founder: NodeId, incarnation: int) -> bool:
        """Record a peer's data directory ID on first contact, and return whether it matches the record.

        Args:
            incarnation: the peer's data directory ID, or 0 if the peer already participates in Raft. A peer
                that later loses its data reconnects with a nonzero ID.
        """
        content = self._content
        name, value = f"{founder:x}", f"{incarnation:x}"
        if content is None or name not in content.bound:
            return False
        if not content.bound[name]:
            self._store(msgspec.structs.replace(content, bound={**content.bound, name: value}))
            return True
        return content.bound[name] == value

    def _store(self, content: _IncarnationsFile) -> None:
        if self._directory is not None:
            try:
                self._directory.write(_FILE, content)
            except OSError as error:
                raise unusable(self._directory.path, error, f"cannot write {_FILE}") from error
        self._content = content
