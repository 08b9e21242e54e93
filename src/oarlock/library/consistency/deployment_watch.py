"""`DeploymentWatch`: remembers that the members' code has changed, until they are known to have one state.

A member's state is only overwritten without a majority if a deployment explains the difference. That
knowledge has to outlast restarts, because a rollback or a crash may follow before the states are compared.

The repair of undeclared edits is frozen: it gets no further cases, because builds prevent the differences
that it could only repair afterwards.
"""

import logging
import os
from contextlib import suppress
from pathlib import Path

import msgspec

from oarlock.errors import DECODE_ERRORS
from oarlock.host import files
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.consistency.checksum_files import DIRECTORY
from oarlock.library.consistency.checksum_messages import Deployed
from oarlock.library.in_thread import in_thread
from oarlock.library.versions.peer_code import PeerCode
from oarlock.raft import NodeId

_log = logging.getLogger("oarlock.library")

_FILE = "DEPLOYMENT"
_EXTRA_REPAIRS = 3
"""One repair may not be enough, because its source may itself be outvoted later."""


class _Record(msgspec.Struct, frozen=True):
    """The content of the file, which exists while a deployment is unsettled."""

    code: int
    """The `Code.whole` of the member that has written the file."""
    deployed: Deployed
    peer_codes: dict[NodeId, int]
    extra_repairs: int


class DeploymentWatch:
    """What one member knows about the latest deployment or rollback.

    Attributes:
        extra_repairs: How often this member was repaired beyond its limit since any member's code changed.
    """

    def __init__(self, machine: CheckedMachine, peers: PeerCode, data_dir: Path | None) -> None:
        self._machine = machine
        self._peers = peers
        self._path = None if data_dir is None else data_dir / DIRECTORY / _FILE
        self._stored: _Record | None = None
        self._codes: dict[NodeId, int] = {}
        self._began_at: int | None = None
        """The applied index at which this member noticed the deployment; None once that is settled."""
        self._may_differ = False
        self._since = self._loaded_at = 0
        self.extra_repairs = 0

    @property
    def allows_extra_repair(self) -> bool:
        """Whether a member that has used up its repairs needs another, so that a deployment can end."""
        is_needed = self.observe().is_unsettled and self._peers.is_in_majority
        return is_needed and self.extra_repairs < _EXTRA_REPAIRS

    async def load(self) -> None:
        """Continue from what the previous run knew. Call this once the log is replayed."""
        self._since = self._loaded_at = self._machine.adapter.replaced_at
        if self._machine.has_other_code:
            self._began_at = 0
        if self._path is not None:
            with suppress(OSError, *DECODE_ERRORS):  # The other members know of the deployment, too.
                self._stored = msgspec.json.decode(
                    await in_thread(files.read_bytes, self._path), type=_Record
                )
        if self._stored is not None:
            self._began_at, self._may_differ = 0, self._stored.deployed.may_differ
            if self._stored.code == self._machine.code.whole:
                self._since = self._stored.deployed.since
                self._codes, self.extra_repairs = self._stored.peer_codes, self._stored.extra_repairs
        await self.save()

    def observe(self) -> Deployed:
        """Note the members' code and the commands that have run, and return whether states may differ."""
        adapter, codes = self._machine.adapter, self._peers.codes()
        has_changed = any(self._codes.get(member, code) != code for member, code in codes.items())
        if not codes.items() <= self._codes.items():
            self._codes, self.extra_repairs = {**self._codes, **codes}, 0
        if self._began_at is None and (has_changed or self._peers.is_mixed):
            self._began_at = adapter.applied_index
        if self._began_at is not None and (
            adapter.added or adapter.execution.code_needed_until > self._began_at
        ):
            self._may_differ = True
        if adapter.replaced_at != self._loaded_at:
            self._since = self._loaded_at = adapter.replaced_at
        return Deployed(self._since, self._began_at is not None, self._may_differ)

    def settle(self, index: int) -> None:
        """Note that this member had the state of the others at an index, unless the deployment goes on."""
        if self._began_at is not None and self._began_at <= index and not self._peers.is_mixed:
            self._began_at, self._may_differ = None, False
            self._codes = {each: self._codes[each] for each in self._peers.codes() if each in self._codes}

    async def save(self) -> None:
        """Call `observe`, and store its result if it has changed."""
        deployed = self.observe()
        record = None
        if deployed.is_unsettled:
            record = _Record(self._machine.code.whole, deployed, self._codes, self.extra_repairs)
        if self._path is not None and record != self._stored:
            self._stored = record
            try:
                await in_thread(_write, self._path, record)
            except OSError as error:
                _log.warning("cannot record the state of a deployment in %s: %s", self._path, error)


def _write(path: Path, record: _Record | None) -> None:
    if record is None:
        files.remove(path, missing_ok=True)
        return
    path.parent.mkdir(exist_ok=True)
    temporary = path.with_suffix(".tmp")
    with open(files.open_descriptor(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), "wb") as file:
        file.write(msgspec.json.encode(record))
    files.replace(temporary, path)
