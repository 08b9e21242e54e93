"""The stored form of a `StateMachine`'s snapshot, and its format numbers."""

from typing import Any

import msgspec

from oarlock.errors import IncompatibleCode
from oarlock.machine.built_in.extensions import StoredExtensions
from oarlock.machine.built_in.sessions import SessionRecord, Sessions
from oarlock.machine.context import DecimalSettings
from oarlock.machine.encoding.unordered_checksum import Defaults
from oarlock.machine.evolution.nodes import Types
from oarlock.machine.levels import LEVEL, Since
from oarlock.machine.versions import NewerVersion, VersionDeclaration

FORMAT = 1
"""The format of `SnapshotContent` while the cluster is at version 1 of its state machine."""
VERSIONED_FORMAT = 2
"""The snapshot format for state machine versions 2 and later."""
LEVEL_FORMATS = {level: VERSIONED_FORMAT + level for level in range(1, LEVEL + 1)}
"""The snapshot format of each feature level, which releases without that level reject."""
ANY_VALUE = -1
"""In `SnapshotContent.defaults`: older code may drop the field whatever its value is."""


class SnapshotContent(msgspec.Struct, array_like=True, frozen=True):
    """The contents of a state machine snapshot: the state, the client sessions and the cluster clock."""

    format: int
    now: int
    """The cluster clock in milliseconds."""
    sessions: list[SessionRecord]
    state: msgspec.Raw
    version: int = 1
    """The cluster's version of the state machine."""
    defaults: Defaults = {}
    """Checksums of the default values of fields and nested state machines.

    Older code may drop an unknown field or nested state machine that still has its default value.
    """
    extensions: StoredExtensions | None = None
    types: dict[str, Types] = {}
    """See `ClassSchema.state`."""
    details: dict[str, list[msgspec.Raw]] = {}
    """From feature level 2: the `Details` of each part's state, or of batches of a battery's items."""
    settings: dict[str, int] = {}
    """From feature level 3: the checksum of each setting that a derived snapshot omits."""
    decimal: DecimalSettings | None = None
    """From feature level 3: the decimal context, if commands have changed it."""

    @property
    def overrules_validators(self) -> bool:  # compat-data: 0.2 lets validators change what it loads
        return self.format >= LEVEL_FORMATS[Since.DETAILS]


class DecodedSnapshot(msgspec.Struct, frozen=True):
    """A decoded snapshot: the state and the client sessions, ready to be installed."""

    sessions: Sessions
    state: Any
    version: int = 1
    defaults: Defaults = {}
    extensions: StoredExtensions | None = None
    added: frozenset[str] = frozenset()
    """The names of the parts and fields that this code has, but the writer's did not."""
    settings: dict[str, int] = {}
    decimal: DecimalSettings | None = None
    batteries: dict[tuple[str, ...], Any] = {}
    """The contents of the large batteries, whose items `state` lacks: see `StateStream.batteries`."""
    replaced: list[Any] = []
    """After the installation: what the state machine held before, which can take long to free."""

    def take_replaced(self) -> list[Any]:
        taken, self.replaced[:] = self.replaced.copy(), ()
        return taken


def check_header(stored: SnapshotContent, name: str, declared: VersionDeclaration) -> None:
    """Raise `IncompatibleCode` if a snapshot is too new for this code or for this release of Oarlock."""
    plain = FORMAT if stored.version == 1 else VERSIONED_FORMAT
    if stored.format != (plain if stored.extensions is None else LEVEL_FORMATS.get(stored.extensions.level)):
        raise IncompatibleCode(f"the snapshot has format {stored.format}, which needs a newer Oarlock")
    if stored.version > declared.version:
        raise NewerVersion(
            f"the snapshot is of version {stored.version} of {name}, but this code has version "
            f"{declared.version}. The cluster has switched and cannot be downgraded: run the newer code"
        )
