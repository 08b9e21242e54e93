"""Records why a member must not use its data, and the peer addresses needed to replace it.

The file LOST records data loss that the data itself does not reveal, for example when a peer has seen a later
term from this member. At each start, the member checks whether the recorded loss still applies
(`oarlock.node.rules.still_applies`). The file PEERS holds the addresses of the other members, because the log
that lists them may be lost, and the settings may be out of date.
"""

from contextlib import suppress
from pathlib import Path

import msgspec

from oarlock.errors import DataDirError, DataLost
from oarlock.host.files import FileHeld
from oarlock.node.high_water_marks import HighWaterMark
from oarlock.node.rules import LossCause
from oarlock.storage.datadir import (
    FORMAT_VERSION,
    GUARDED_VERSION,
    DataDir,
    PeersFileContent,
    read_file,
    unusable,
    write_file,
)
from oarlock.storage.files import Files, RealFiles

LOST, PEERS = "LOST", "PEERS"
_WAS_PROVEN = ("old copy", "data names no other")
"""In a stored message without a cause, these words indicate a stale data directory (compat-data: 0.1)."""


class SuspectData(msgspec.Struct, frozen=True):
    """Why a member does not use its data: the content of the file LOST."""

    reason: str
    peer_urls: tuple[str, ...] = ()
    """Members that are known to be running, in addition to those in the settings."""
    cause: LossCause = LossCause.UNREADABLE
    mark: HighWaterMark = HighWaterMark()
    """The term and index that a peer has seen from this member, and that the stale data lacks."""
    applied_index: int = 0
    """The state machine's applied index. An applied entry is known to be committed, even if the stored commit
    index is lower."""
    quarantine: str = ""
    """The name of the quarantine directory for the old data. The name is set once the member has a new ID."""
    earlier: SuspectData | None = None
    """The record that the file LOST held before an operator requested the member's replacement."""


class SuspectDataError(DataLost):
    """Raised when a member's data is unsafe to use and the cause is known."""

    def __init__(self, suspicion: SuspectData) -> None:
        super().__init__(suspicion.reason, suspicion.peer_urls)
        self.suspicion = suspicion


def store_suspicion(files: Files, directory: Path, suspicion: SuspectData) -> None:
    """Record that the data in this directory must not be used. Raises `StorageError`."""
    try:
        write_file(files, directory, LOST, suspicion)
        _set_format(files, directory, GUARDED_VERSION)
    except OSError as error:
        raise unusable(directory, error, f"cannot write {LOST}") from error


def clear_suspicion(files: Files, directory: Path) -> None:
    """Remove the file LOST, if it exists. Raises `StorageError`."""
    try:
        if LOST in files.list_dir(directory):
            files.remove(directory / LOST)
            files.sync_dir(directory)
            _set_format(files, directory, FORMAT_VERSION)
    except OSError as error:
        raise unusable(directory, error, f"cannot remove {LOST}") from error


def _set_format(files: Files, directory: Path, version: int) -> None:
    """Set the data directory's format version, to lock out older builds that would ignore the file LOST."""
    with suppress(DataDirError):  # those releases also reject a damaged file
        identity = DataDir.identity(directory, files)
        if identity is not None and identity.format_version != version and not identity.recovering:
            write_file(files, directory, "IDENTITY", identity.changed(format_version=version))


def stored_suspicion(directory: Path, files: Files | None = None) -> SuspectData | None:
    """Return the content of the file LOST, or None if there is no such file.

    Raises `StorageError` if the file cannot be read.
    """
    try:
        found = read_file(files or RealFiles(), directory / LOST, SuspectData)
    except DataLost as damaged:
        return SuspectData(str(damaged), cause=LossCause.REPLACED)  # it may have been proven
    except NotADirectoryError:
        return None
    except OSError as error:
        raise unusable(directory, error) from None
    if found and found.cause is LossCause.UNREADABLE and any(each in found.reason for each in _WAS_PROVEN):
        return msgspec.structs.replace(found, cause=LossCause.REPLACED)
    return found


def stored_peers(directory: Path, files: Files) -> PeersFileContent | None:
    """Return the content of the file PEERS; None if it is missing or unreadable.

    Raises `StorageError` if another program holds the file.
    """
    try:
        return read_file(files, directory / PEERS, PeersFileContent)
    except FileHeld as error:
        raise unusable(directory, error) from None
    except DataLost, OSError:
        return None


def remembered_peers(directory: Path, files: Files | None = None) -> tuple[str, ...]:
    """Return the addresses in the file PEERS; empty if it is missing or unreadable."""
    found = stored_peers(directory, files or RealFiles())
    return () if found is None else found.peer_urls


def forget_peers(files: Files, directory: Path) -> None:
    """Remove the file PEERS, so that a member without data is a new one. Raises `StorageError`."""
    try:
        if PEERS in files.list_dir(directory):
            files.remove(directory / PEERS)
            files.sync_dir(directory)
    except OSError as error:
        raise unusable(directory, error, f"cannot remove {PEERS}") from error
