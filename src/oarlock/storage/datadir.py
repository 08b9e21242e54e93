"""Opens a member's data directory, and decides whether its key-value store can be kept.

::

    LOCK          locked while a process uses the directory; contains its process ID
    IDENTITY      format version, cluster ID and member ID; only a forced recovery changes them
    LAST_USE      the machine's boot ID when the directory was last opened, and whether it was closed cleanly;
                  without this file, the store is rebuilt
    FOUNDING      initial members only: detects that another initial member has lost its data
                  (`oarlock.storage.incarnations`)
    HISTORY       which log the data belongs to; LANDMARKS names some of its committed entries
                  (`oarlock.node.history`)
    FORCED        exists while `--force-new-cluster` must be ignored (`oarlock.node.force_new_cluster`)
    FORMER        the peers that a forced recovery has left behind (`oarlock.node.former_peers`)
    LOST          exists while the member's data is suspected to be stale (`oarlock.node.suspect_data`)
    PEERS         the addresses of the other members, in case the log is lost
    archive/      library only: old snapshots and the log since then (`oarlock.storage.archive`)
    quarantine/   the data from before the member was replaced (`oarlock.node.quarantine`)
    wal/          the write-ahead log, and a copy of HISTORY, because it may be a separate volume
    snapshots/    the newest snapshot, and possibly an unfinished one
    kv/           the state machine's store, derived from log and snapshot; only synced when it is closed

**The store** in kv/ is kept after a clean shutdown, or if the process was killed but the machine stayed up
(`oarlock.storage.dirty_marker` checks this). In all other cases, such as a power cut, `DataDir.open` deletes
the key-value store. The member then rebuilds the store from the newest snapshot and the log entries after it.

**The IDs** of the member and its cluster do not change while the member belongs to the cluster. An existing
member reads its IDs from IDENTITY, because its command-line flags may be out of date.
"""

import logging
import sys
from collections.abc import Callable
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any

import msgspec

from oarlock import crc32c
from oarlock.decoders import json_decoder
from oarlock.errors import DECODE_ERRORS, DataDirError, DataLost, DiskFailure, NotAvailable, StorageError
from oarlock.host.files import FileHeld, kept_renamable, read_range, remove, remove_tree
from oarlock.storage import space
from oarlock.storage.archive import Archive, clear_archive
from oarlock.storage.dirty_marker import DirtyMarkerFile, reason_to_distrust, remove_marker
from oarlock.storage.disk import disk_failure
from oarlock.storage.files import FULL, DirectoryReplaced, Files, Lock, RealFiles
from oarlock.storage.recovery import recover
from oarlock.storage.snapshots import DiskSnapshots

FORMAT_VERSION = 1
GUARDED_VERSION = 2
"""Format version of a directory that has the file LOST, or whose forced recovery is unfinished.

Older builds, which would ignore both conditions, refuse to open a directory with this version.
"""
EXTENDED_VERSION = 3
"""Format version of a directory whose log may contain commands that release 0.1 would skip.

A directory never reverts from this version.
"""
PROBE_FILE = "PROBE"
"""A file beside the log whose name is removed at once. A crash in between may leave it behind."""


_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
_FILE_BYTES_MAX = 64 << 10
"""Size limit for metadata files, such as IDENTITY."""
_log = logging.getLogger(__name__)


class Identity(msgspec.Struct, frozen=True):
    """The content of the file IDENTITY in a data directory: the IDs of the member and its cluster.

    IDs are in hexadecimal, because many tools cannot read 64-bit numbers in JSON.
    """

    format_version: int
    cluster_id: str
    member_id: str
    token: str = ""
    """The cluster token given at bootstrap, or ""."""
    checksum: int | None = None
    """CRC-32C of the fields above: a member with a corrupted ID would vote as another member. The checksum
    may be None in files that release 0.1 wrote."""
    recovering: bool = False
    """Whether a forced recovery has started but is not yet recorded in the log
    (`oarlock.node.force_new_cluster`)."""
    new_urls: tuple[str, ...] = ()
    """The peer URLs that this recovery gives the member, if any."""

    @property
    def expected_checksum(self) -> int:
        fields = (self.format_version, self.cluster_id, self.member_id, self.token)
        return crc32c.value(msgspec.json.encode(fields))

    def changed(self, **fields: Any) -> Identity:
        """Return a copy with these fields replaced and the checksum recomputed."""
        if self.format_version == EXTENDED_VERSION:  # it outlasts a quarantine order or a forced recovery
            fields.pop("format_version", None)
        copy = msgspec.structs.replace(self, **fields)
        return msgspec.structs.replace(copy, checksum=copy.expected_checksum)

    @property
    def ids(self) -> tuple[int, int]:
        """The IDs of the cluster and of the member. Raises ValueError if they are not in hexadecimal."""
        return int(self.cluster_id, 16), int(self.member_id, 16)


class LastUse(msgspec.Struct, frozen=True, omit_defaults=True):
    """The content of the file LAST_USE in a data directory: how the directory was last used.

    `boot_id` is the machine's boot ID when the directory was opened. The boot ID changes on every reboot.
    """

    boot_id: str
    closed: bool
    """Whether the directory was closed cleanly."""
    may_lack_writes: bool = False
    """See `DataDir`."""


class PeersFileContent(msgspec.Struct, frozen=True):
    """The content of the file PEERS: the peer URLs of the other members."""

    peer_urls: tuple[str, ...]
    member_id: str = ""
    """The ID of the member that wrote the file, because a replacement inherits it. 0.1 wrote no ID."""
    settled: tuple[str, ...] | None = None
    """The addresses in the settings that announce no move: see `oarlock.runtime.addresses.settle`."""


class DataDir:
    """An open and locked data directory. Use `open` to get one, and `close` to unlock it.

    Attributes:
        path: the directory.
        wal_dir: the log's directory, for `DiskStorage`.
        snapshots_dir: the snapshots' directory, for `DiskSnapshots`.
        kv_dir: the directory of the state machine's store. `kv_dir` is empty if the store has to be rebuilt.
        archive: takes the files that are no longer needed, once `open_archive` has been called.
        created: whether the directory is new: no member had used it before.
        extended: whether the directory has the format `EXTENDED_VERSION`.
        boot_id_matches: whether the machine has not rebooted since the directory was last used.
        clean_shutdown: whether the directory was closed cleanly after the last use.
        store_discarded: whether `open` deleted the store, because it might have been damaged.
        may_lack_writes: whether writes that were not synced may be lost, because the machine has rebooted
            after an unclean shutdown. It stays true across restarts, until `note_rewritten` is called.
    """

    def __init__(self, path: Path, files: Files, lock: Lock) -> None:
        self.path = path
        self.wal_dir = path / "wal"
        self.snapshots_dir = path / "snapshots"
        self.kv_dir = path / "kv"
        self.archive: Archive | None = None
        self._member_id = 0
        self.created = False
        self.extended = False
        self.boot_id_matches = False
        self.clean_shutdown = False
        self.store_discarded = False
        self.may_lack_writes = False
        self._files = files
        self._lock: Lock | None = lock
        self._boot_id = ""
        self._uses_marker = False
        self._marker: DirtyMarkerFile | None = None
        self._store_suspect = False

    @classmethod
    def open(
        cls,
        path: Path | str,
        *,
        cluster_id: int,
        member_id: int,
        token: str = "",
        create: bool = True,
        boot_id: str | None = None,
        files: Files | None = None,
    ) -> DataDir:
        """Lock the directory, and check that it belongs to this member.

        Args:
            token: the cluster token given at bootstrap. The token is stored only if the directory is new.
            create: create the directory if it does not exist or is empty.
            boot_id: the machine's boot ID. Only tests and the simulator pass a boot ID; the key-value store
                is then trusted whenever that ID matches the stored boot ID.
            files: the file system, except for `kv_dir`; None for the real one.

        Raises:
            DataDirError: the directory is in use, belongs to another cluster, member or newer version, or is
                damaged, missing or not writable. The message is one line that names the directory.
            DiskFull: the disk is full.
        """
        path = Path(path)
        try:
            directory = cls.locked(path, RealFiles() if files is None else files, create)
            try:
                directory._boot_id = current_boot_id() if boot_id is None else boot_id
                directory._uses_marker = boot_id is None
                directory._member_id = member_id
                space.begin(directory._files, path)
                directory._check_identity(cluster_id, member_id, token)
                try:
                    directory._prepare_for_use()
                except OSError as error:  # The free space does not show a quota, or a lack of inodes.
                    if error.errno not in FULL or not clear_archive(directory._files, path):
                        raise
                    directory._prepare_for_use()
            except BaseException:
                directory.close(clean=False)
                raise
        except OSError as error:
            raise unusable(path, error) from None
        return directory

    @classmethod
    def locked(cls, path: Path, files: Files, create: bool) -> DataDir:
        """Lock the directory, without preparing it for use. Raises `DataDirError` or OSError."""
        _check_link(path)
        if create:
            files.make_dir(path)
            with suppress(PermissionError):  # the parent may be accessible but not readable
                files.sync_dir(path.parent)
        elif not cls.in_use_before(path, files):
            raise DataDirError(f"{path}: this is not a member's data directory")
        try:
            return cls(path, files, files.lock(path / "LOCK"))
        except BlockingIOError as error:
            holder = (_read(files, path / "LOCK") or b"").decode("ascii", "replace").strip()
            by = f"process {holder}" if holder else "another process"
            raise DataDirError(
                f"{path}: in use by {by}: stop it first, because two members cannot share a data directory"
            ) from error

    @staticmethod
    def in_use_before(path: Path, files: Files | None = None) -> bool:
        """Return whether a member has used this directory before. An empty directory counts as unused."""
        files = RealFiles() if files is None else files
        try:
            return "IDENTITY" in files.list_dir(path) and not _first_start_interrupted(path, files)
        except FileHeld:  # The file exists, and opening the directory will wait for it.
            return True
        except OSError:
            return False

    @staticmethod
    def identity(path: Path | str, files: Files | None = None) -> Identity | None:
        """Return the directory's identity; None if no member has used it. Locks and creates nothing.

        Raises:
            DataDirError: the directory is damaged, unreadable, or from a newer version.
        """
        path = Path(path)
        files = RealFiles() if files is None else files
        try:
            found = (
                None
                if _first_start_interrupted(path, files)
                else read_file(files, path / "IDENTITY", Identity)
            )
        except NotADirectoryError:
            return None
        except OSError as error:
            raise unusable(path, error) from None
        if found is None:
            return None
        if found.format_version > EXTENDED_VERSION:
            raise DataDirError(
                f"{path}: data format {found.format_version} is newer than this program's "
                f"{EXTENDED_VERSION}: use the newer version of Oarlock"
            )
        if found.checksum not in (None, found.expected_checksum):  # compat-data: 0.1 (None)
            raise _damaged(path / "IDENTITY", "the checksum is wrong")
        try:
            _ = found.ids
        except ValueError as error:
            raise _damaged(path / "IDENTITY", error) from None
        return found

    def mark_extended(self) -> None:
        """Durably switch the directory to the format `EXTENDED_VERSION`, which release 0.1 refuses to open.

        Raises `StorageError`.
        """
        if not self.extended and (identity := self.identity(self.path, self._files)) is not None:
            try:
                self.write("IDENTITY", identity.changed(format_version=EXTENDED_VERSION))
            except OSError as error:
                raise unusable(self.path, error, "cannot write IDENTITY") from error
            self.extended = True

    def open_archive(self, seconds: float, bytes_max: int, date: Callable[[], float]) -> Archive:
        """Keep an archive with this budget: see `Archive`. Call this before the log is opened."""
        if self.created:  # What is there belongs to another log, whose member may have had the same ID.
            clear_archive(self._files, self.path)
        self.archive = archive = Archive(
            self._files, self.path, self._member_id, seconds=seconds, bytes_max=bytes_max, date=date
        )
        archive.trim()
        return archive

    def mark_store(self) -> DirtyMarkerFile:
        """Return the marker file that tracks whether the key-value store can be trusted after a kill.

        The caller must notify the marker of every write to the store.

        Without this marker file, the key-value store is rebuilt after any unclean shutdown.
        """
        if self._marker is None:
            self._marker = DirtyMarkerFile(self.kv_dir, self._boot_id)
        return self._marker

    def doubt_store(self, reason: str) -> None:
        """Make the next start rebuild the store and log the reason, even after a clean shutdown."""
        self._store_suspect = True
        if self._marker is not None:
            self._marker.doubt(reason)
        elif self._uses_marker:
            remove_marker(self.kv_dir)

    def note_rewritten(self) -> None:
        """Record that whatever a power failure may have lost has been written again. Blocks."""
        self.may_lack_writes = False
        if self._lock is not None:
            with suppress(OSError):  # The next start is then merely too cautious.
                self._record_use(closed=False)

    def _record_use(self, *, closed: bool) -> None:
        self.write("LAST_USE", LastUse(self._boot_id, closed, self.may_lack_writes))

    def close(self, *, clean: bool) -> None:
        """Unlock the directory. Idempotent.

        Args:
            clean: whether the log is closed, and the store is synced and closed. Passing False is always
                safe: at worst, the next start rebuilds the store.
        """
        if self._lock is None:
            return
        try:
            if clean and not self._store_suspect:
                self._record_use(closed=True)
                if self._marker is not None:
                    self._marker.remove()
        except FileHeld:
            pass  # This is like an unclean shutdown, which is always safe.
        except OSError as error:
            raise DiskFailure(
                f"{self.path}: cannot record the clean shutdown: {error.strerror or error}"
            ) from error
        finally:
            if self._marker is not None:
                self._marker.close()
            self._lock.close()
            self._lock = None

    def _check_identity(self, cluster_id: int, member_id: int, token: str) -> None:
        wanted = Identity(FORMAT_VERSION, f"{cluster_id:x}", f"{member_id:x}", token)
        found = self.identity(self.path, self._files)
        if found is None:
            if _has_log(self.path, self._files):
                raise DataLost(f"{self.path}: has a log but no IDENTITY file")
            self.write("IDENTITY", wanted.changed())
            self.created = True
            return
        self.extended = found.format_version == EXTENDED_VERSION
        for what in ("cluster", "member"):
            its, ours = getattr(found, f"{what}_id"), getattr(wanted, f"{what}_id")
            if its != ours:
                raise DataDirError(
                    f"{self.path}: belongs to {what} {its}, not to {ours}: use another data directory, or "
                    "the settings with which it was created"
                )
        if not self.has_log() and self._had_log(found.member_id):  # the log may be on a separate volume
            raise DataLost(f"{self.path}: the log is missing: is the volume of {self.wal_dir} mounted?")

    def _had_log(self, member_id: str) -> bool:
        """Return whether this member has written a file that is only written after the log."""
        if "LANDMARKS" in self._files.list_dir(self.path):
            return True
        peers = read_file(self._files, self.path / "PEERS", PeersFileContent)
        return peers is not None and peers.member_id in ("", member_id)

    def has_log(self) -> bool:
        """Return whether the directory has a log."""
        return _has_log(self.path, self._files)

    def _prepare_for_use(self) -> None:
        last = self._last_use()
        if last is not None:
            self.boot_id_matches = bool(self._boot_id) and last.boot_id == self._boot_id
            self.clean_shutdown = last.closed
            self.may_lack_writes = last.may_lack_writes
        self.may_lack_writes |= not (self.created or self.clean_shutdown or self.boot_id_matches)
        if _store_files(self.kv_dir):
            reason = self._reason_to_rebuild()
            if reason:
                self._discard_store(reason)
            elif self._uses_marker:
                self.mark_store()  # right away: startup may fail before the store is opened
        for directory in (self.wal_dir, self.snapshots_dir, self.kv_dir):
            _check_link(directory)
        self._files.make_dir(self.wal_dir)
        self._files.make_dir(self.snapshots_dir)
        self.kv_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._files.sync_dir(self.path)
        # Written last, so that a crash before the store is deleted cannot make a bad store look valid.
        self._record_use(closed=False)

    def _last_use(self) -> LastUse | None:
        try:
            return read_file(self._files, self.path / "LAST_USE", LastUse)
        except DataDirError:
            _log.warning("%s: damaged; rewriting it", self.path / "LAST_USE")
            return None

    def _reason_to_rebuild(self) -> str:
        """Return why the store cannot be trusted; "" if it can."""
        if self.clean_shutdown:
            return ""
        if not self.boot_id_matches:
            return "this machine restarted without a clean shutdown, or LAST_USE is lost"
        return reason_to_distrust(self.kv_dir, self._boot_id) if self._uses_marker else ""

    def _discard_store(self, reason: str) -> None:
        _log.warning("%s: %s: the store is rebuilt from the snapshot and the log", self.path, reason)
        self.store_discarded = True
        if self._uses_marker:
            remove_marker(self.kv_dir)  # first, because the reason for doubt may not be found a second time
        self.check_store_can_be_rebuilt()
        clear_store(self.kv_dir)

    def check_store_can_be_rebuilt(self) -> None:
        """Verify the snapshot and the log: if either is damaged, the store may be the last good copy.

        Raises:
            StorageError: the snapshot or the log cannot be read.
        """
        snapshot = DiskSnapshots(self.snapshots_dir, files=self._files).newest()
        try:
            if self.has_log():
                index = 0 if snapshot is None else snapshot.index
                _, tail = recover(self._files, self.wal_dir, snapshot_index=index, repair=False)
                if tail is not None:
                    tail.file.close()
        except OSError as error:
            raise unusable(self.path, error) from None

    def read[T](self, name: str, kind: type[T]) -> T | None:
        """Return the content of a metadata file; None if it does not exist. Raises `DataDirError`."""
        try:
            if _first_start_interrupted(self.path, self._files, name):
                return None
            return read_file(self._files, self.path / name, kind)
        except OSError as error:
            raise unusable(self.path, error) from None

    def write(self, name: str, content: msgspec.Struct) -> None:
        """Replace a small file atomically: see `write_file`."""
        write_file(self._files, self.path, name, content)


def write_file(files: Files, directory: Path, name: str, content: msgspec.Struct) -> None:
    """Replace a small file atomically: a crash leaves the old or the new content. Raises OSError."""
    temporary = directory / (name + ".tmp")
    with kept_renamable(temporary) if isinstance(files, RealFiles) else nullcontext():
        file = files.create(temporary)
        try:
            file.pwrite(msgspec.json.encode(content) + b"\n", 0)
            file.fdatasync()
        finally:
            file.close()
        files.rename(temporary, directory / name)
    files.sync_dir(directory)


def clear_store(kv_dir: Path) -> None:
    """Remove everything in the store's directory, which may be a link or a separate volume."""
    for path in _store_files(kv_dir):
        if path.is_dir() and not path.is_symlink():
            remove_tree(path)
        else:
            remove(path)


def _store_files(kv_dir: Path) -> list[Path]:
    return [path for path in kv_dir.iterdir() if path.name != "lost+found"] if kv_dir.is_dir() else []


def _has_log(path: Path, files: Files) -> bool:
    try:
        names = files.list_dir(path / "wal")
    except FileNotFoundError:
        return False
    return any(name not in ("lost+found", PROBE_FILE) and not name.startswith("HISTORY") for name in names)


def _first_start_interrupted(path: Path, files: Files, name: str = "IDENTITY") -> bool:
    """Return whether the first start was interrupted. Raises OSError.

    After a power cut, a file may exist without its content.
    """
    content = _read(files, path / name)
    return content is not None and not content.strip(b"\0") and not _has_log(path, files)


def _damaged(path: Path, reason: object) -> DataLost:
    return DataLost(
        f"{path}: damaged: {reason}. If no other member has the data, restore this file from a copy"
    )


def read_file[T](files: Files, path: Path, kind: type[T]) -> T | None:
    """Return the content of a metadata file; None if it does not exist. Raises DataLost or OSError."""
    content = _read(files, path)
    try:
        return None if content is None else json_decoder(kind).decode(content)
    except DECODE_ERRORS as error:
        raise _damaged(path, error) from None


def _read(files: Files, path: Path) -> bytes | None:
    try:
        file = files.open(path)
    except FileNotFoundError:
        return None
    except FileHeld:  # The other program may still allow reading.
        return read_range(path, 0, _FILE_BYTES_MAX)
    try:
        return file.read(0, _FILE_BYTES_MAX)
    finally:
        file.close()


def _check_link(path: Path) -> None:
    """Raise DataDirError if the path is a link whose target does not exist."""
    if path.is_symlink() and not path.exists():
        raise DataDirError(
            f"{path}: is a link to {path.readlink()}, which does not exist: is its disk mounted?"
        ) from NotAvailable(path)


def unusable(path: Path, error: OSError, problem: str = "cannot use this data directory") -> StorageError:
    """Translate an `OSError` into a storage error.

    A full disk or a replaced directory is not reported as `DataDirError`, because a later start may succeed.
    """
    if error.errno in FULL or isinstance(error, DirectoryReplaced):
        return disk_failure(error, path)
    return DataDirError(f"{path}: {problem}: {reason_of(error)}")


def reason_of(error: OSError) -> str:
    """Describe an error in a data directory, with the way out if access was denied."""
    reason = str(error.strerror or error)
    if not isinstance(error, PermissionError):
        return reason
    where = f" for {error.filename}" if error.filename else ""
    if sys.platform == "win32":
        return f"{reason}{where}. Run this as a user who may modify the directory and all files in it"
    return (
        f"{reason}{where}. Run this as the member's user, who has to own the directory and all files in it. "
        "After a start as another user, such as root, give them back with chown -R"
    )


def current_boot_id() -> str:
    """Return the machine's boot ID, or "" if the system has none.

    An empty boot ID never matches the stored one, so a reboot is assumed.
    """
    try:
        return _BOOT_ID.read_text().strip()
    except OSError:
        return ""
