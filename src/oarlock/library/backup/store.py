"""`BackupStore`: lists, adds and prunes the backups and pieces at a location, away from the event loop."""

import asyncio
import re
import secrets
import weakref
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import cast

from oarlock.errors import StorageError
from oarlock.host.clock import monotonic
from oarlock.host.concurrency.threads import start_thread
from oarlock.library.backup.catalog import Catalog, Listed
from oarlock.library.backup.chain import Fork, find_fork
from oarlock.library.backup.pieces import (
    DamagedPiece,
    ListedPiece,
    Piece,
    decode_piece,
    encode_piece,
    folder_of,
    parse_piece,
    with_folders,
)
from oarlock.library.backup.places import Place, StoreFailure, is_url, resolved, shown
from oarlock.library.backup.sites import Site
from oarlock.library.backup.store_thread import StoreThread
from oarlock.library.backup_file import BackupFile, stream_backup
from oarlock.node.rules import has_forked
from oarlock.raft.types import StoredSnapshot
from oarlock.storage.files import File
from oarlock.storage.snapshot_file import Footer, Label
from oarlock.wire.handshake import Landmark

STALL_SECONDS, _STALL_SECONDS_MAX = 60.0, 3600.0
"""How long a step may take, such as a listing, or the transfer of a few megabytes. Each stall doubles it."""
_MARGIN = 4
"""After a success, the limit is this multiple of the slowest step, or else the usual one."""
_RECONNECT_SECONDS = 5.0
"""How long a driver is kept after a failure. Some never reconnect, or read their credentials only once."""
_PIECE_BYTES_MAX = 1 << 30
"""A piece is read into memory. Members write far smaller ones."""
_UNFINISHED = re.compile(r"unfinished-([0-9a-f]{1,16})-([0-9a-f]{1,16})-[0-9a-f]{16}\.tmp")
"""The name of an upload, with the IDs of its history and its member."""


def open_backup(source: Path | str) -> BackupFile:
    """Open the backup that a user has named, by its path or URL. Raises `StorageError` or `UsageError`."""
    if is_url(source := str(source)):
        return BackupStore(resolved(source, Path())).open("")
    return BackupFile.at(Path(source.removeprefix("file://")))


class BackupStore:
    """The backups at one location. The methods block, and raise `StorageError`: pass them to `call`.

    Attributes:
        name: The location without credentials.
    """

    def __init__(self, location: str) -> None:
        self._location = location
        self.name = shown(location)
        self._turn = asyncio.Lock()
        self._limits: dict[str, float] = {}
        """The time limit for the steps of each function that was passed to `call`."""
        self._thread: StoreThread
        self._connect()
        self._unverified = ""
        """The name of an upload that could not be read back."""
        self._footers: dict[Listed, Footer | None] = {}
        """What the last pruning has read, so that the next one need not open every backup again."""

    def _connect(self) -> None:
        self._thread = StoreThread(self._location, STALL_SECONDS)
        self._close_thread = weakref.finalize(self, self._thread.close)
        self._close_thread.atexit = False

    @property
    def is_silent(self) -> bool:
        """Whether the running step would have stalled, had its limit not been raised."""
        since = self._thread.busy_since
        return since is not None and monotonic() > since + STALL_SECONDS

    async def call[*Ts, T](self, function: Callable[[*Ts], T], *arguments: *Ts) -> T:
        """Run a function in a thread, after all earlier calls. It has ended when this method has."""
        async with self._turn:
            failed_at = self._thread.failed_at
            if self._thread.is_closed or (failed_at and monotonic() > failed_at + _RECONNECT_SECONDS):
                self.close()
                self._connect()
            thread, kind = self._thread, function.__name__
            thread.limit, thread.longest = self._limits.get(kind, STALL_SECONDS), 0.0
            try:
                result = await self._in_thread(partial(function, *arguments))
                self._limits[kind] = max(STALL_SECONDS, _MARGIN * thread.longest)
                return result
            finally:
                if thread.has_stalled:  # The step may only be slow, like S3's copy of a large file.
                    self._limits[kind] = max(min(2 * thread.limit, _STALL_SECONDS_MAX), thread.limit)

    async def _in_thread[T](self, function: Callable[[], T]) -> T:
        outcome: Future[T] = Future()

        def run() -> None:
            try:
                outcome.set_result(function())
            except Exception as error:
                outcome.set_exception(error)

        waiting = asyncio.wrap_future(outcome)
        waiting.add_done_callback(asyncio.Future.exception)  # A cancelled call does not ask for it.
        start_thread(run, "oarlock-backups")
        try:
            await asyncio.wait([waiting])
        except asyncio.CancelledError:
            self.close()
            await asyncio.wait([waiting])  # It only cleans up, and may hold the lock of the data directory.
            raise
        return waiting.result()

    def close(self) -> None:
        """Disconnect, and make the running call fail. This does not block."""
        self._close_thread()

    def path_of(self, name: str) -> str:
        """Return what messages call a file."""
        return f"{self.name.rstrip('/')}/{name}" if name else self.name

    def catalog(self) -> Catalog:
        return Catalog(self._thread.run("list the backups", lambda place: place.names()))

    def open(self, name: str) -> BackupFile:
        return BackupFile(self.path_of(name), lambda: cast(File, _Reader(self._thread, name)))

    def content_of(self, listed: Listed) -> StoredSnapshot | None:
        """Return the metadata of a backup, or None if its end is missing or damaged."""
        return footer.stored if (footer := self.footer_of(listed)) else None

    def site_of(self, listed: Listed) -> Site:
        """Return where a backup was written. The site of a damaged one differs from no other."""
        return Site.of_backup(footer) if (footer := self.footer_of(listed)) else Site("", frozenset())

    def landmarks_of(self, listed: Listed) -> list[Landmark]:
        return _landmarks_in(footer) if (footer := self.footer_of(listed)) else []

    def conflict(self, catalog: Catalog, own: Site) -> str:
        """Return why members at a site could not tell which backup to restore, or ""."""
        conflict, newest = catalog.conflict(), catalog.newest()
        if not conflict and newest and (rival := self.rival_of(newest, catalog, own)):
            conflict = (
                f"has {newest.name} as its newest backup, which may be a copy's, because its cluster had "
                f"other addresses or another cluster_token than that of {rival.name}"
            )
        return conflict and f"{self.name} {conflict}"

    def rival_of(self, newest: Listed, catalog: Catalog, own: Site) -> Listed | None:
        """Return a backup from another site than the newest, unless only the newest is from the own site."""
        last = self.site_of(newest)
        for each in catalog.ends():
            site = self.site_of(each)
            if site.differs_from(last) and (own.differs_from(last) or not own.differs_from(site)):
                return each
        return None

    def footer_of(self, listed: Listed) -> Footer | None:
        """Return the footer of a backup, or None if its end is missing or damaged."""
        try:
            return self.open(listed.name).footer
        except StoreFailure:
            raise
        except StorageError:
            return None

    def add(self, new: Listed, source: BackupFile, label: Label, member: int) -> bool:
        """Upload a backup and read it back. Only then it gets its name, unless another member was faster."""
        thread, began = self._thread, monotonic()
        temporary = f"unfinished-{new.history:x}-{member:x}-{secrets.token_hex(8)}.tmp"
        self._clear_uploads(new.history, member)
        try:
            thread.run("write a backup", partial(_upload, thread, temporary, source, label))
            self._unverified = temporary
            self.open(temporary).verify()
            self._unverified = ""
            # The same cluster may have been faster under another ID, which must not become a rival.
            catalog, may_change_id = self.catalog(), label.history or new.since == new.number
            last = catalog.newest() if may_change_id else catalog.newest_of(new.history)
            if last is not None and last.number >= new.number:
                return False
            # S3 copies the whole file in this step.
            thread.run("name the new backup", lambda it: it.rename(temporary, new.name), monotonic() - began)
        finally:
            with suppress(StoreFailure):  # If it is still there afterwards, the next backup deletes it.
                self._remove([temporary])
        if self.content_of(new) != source.footer.stored:
            raise StorageError(f"{self.path_of(new.name)}: the store has damaged this backup")
        return True

    def _clear_uploads(self, history: int, member: int) -> None:
        """Delete a member's earlier uploads. Raise if the next one would only be left beside them."""
        uploads = list(_unfinished(self.catalog(), history, member))
        try:
            self._remove(uploads)
        except StoreFailure:  # A store that forbids deletions still gets its backups, if it can be read.
            if self._unverified in uploads:
                _Reader(self._thread, self._unverified).read(0, 1)

    def prune(self, new: Listed, keep: int, before: Catalog, provisional: Collection[int] = ()) -> None:
        """Delete what a verified backup has made obsolete, including the uploads that began before it.

        Args:
            provisional: The IDs that may have named this cluster's backups before it had a history ID.
        """
        catalog = self.catalog()
        earlier = catalog.before(new, provisional)
        try:
            self._footers, fork = self._ancestors_of(new, earlier)
        except StoreFailure:
            names = self.catalog().names
            if all(each.name in names for each in earlier):
                raise
            return  # Another member is pruning, and the next backup deletes what it leaves.
        obsolete = [each for each in catalog.obsolete(new, keep, provisional) if each in self._footers]
        pairs = (pair for pair in pairwise(catalog.all_of(new.history, *provisional)) if pair[0] in obsolete)
        forked_logs = {pair: found for pair in pairs if (found := self._fork_in(pair, catalog))}
        spared = {self._last_complete(new)}.union(*forked_logs)
        self._remove(each.name for each in obsolete if each not in spared)
        self._remove(_unfinished(before, new.history))
        self._prune_pieces(new, provisional)
        if fork is not None:
            raise StorageError(
                f"{self.path_of(fork.name)} has entries that this cluster lacks: it has gone back to older "
                "disks, or a copy of its disks has run. That backup and the earlier ones are not pruned. "
                "Restore it, or move all of them away"
            )
        if forked_logs:
            raise StorageError(
                f"in {self.name}, {min(forked_logs.values())}. Their backups are not pruned until you move "
                "the wrong copy's pieces away"
            )

    def _last_complete(self, new: Listed) -> Listed | None:
        """Return the newest complete ancestor if `new` is incomplete, which cannot stand in for it."""
        if not _is_incomplete(self.footer_of(new)):
            return None
        complete = (each for each, footer in self._footers.items() if footer and not _is_incomplete(footer))
        return max(complete, default=None)

    def _ancestors_of(
        self, new: Listed, earlier: Iterable[Listed]
    ) -> tuple[dict[Listed, Footer | None], Listed | None]:
        """Return the backups that lead up to `new`, and the one before them if the log has forked from it."""
        ancestors: dict[Listed, Footer | None] = {}
        if (later := self.footer_of(new)) is None:
            return ancestors, None
        successor = new
        for each in earlier:
            # A damaged backup is passed over, so that it hides neither a move nor a fork.
            if (footer := self._footers.get(each) or self.footer_of(each)) is not None:
                if has_forked(_landmarks_in(footer), _landmarks_in(later)):
                    ancestors.pop(successor, None)  # It may have the only evidence of the fork.
                    return ancestors, each
                # A cluster that seems to have moved may be a copy of the disks, while the original is down.
                if Site.of_backup(footer).differs_from(Site.of_backup(later)):
                    break
                successor, later = each, footer
            ancestors[each] = footer
        return ancestors, None

    def _remove(self, names: Iterable[str]) -> None:
        for name in names:
            self._thread.run(f"delete {name}", partial(_remove, name))

    # ---- The shipped log

    def add_piece(self, listed: ListedPiece, piece: Piece) -> None:
        data = encode_piece(piece)
        self._thread.run("ship the log", lambda place: place.folder(listed.folder).put(listed.name, data))

    def pieces_after(self, backup: Listed) -> list[ListedPiece]:
        """Return the pieces with later entries than a backup, in order.

        Any folder of its history may have some, because the log is also shipped while a backup is written.
        """
        pieces = self._pieces_of(with_folders(self.catalog(), backup.history))
        return [each for each in pieces if each.last > backup.log_index]

    def describe_fork_before(self, backup: Listed, catalog: Catalog) -> str:
        """Return why a backup may lack writes that were shipped since the one before it, or ""."""
        fork = self._fork_in([*catalog.before(backup)[:1], backup], catalog)
        if fork is None or fork.log_index > backup.log_index:  # A replay stops at a later one.
            return ""
        return (
            f"in {self.name}, {fork}, and {backup.name} only has the writes of one. Move the wrong copy's "
            "backups and pieces away. To restore that backup anyway, use `oarlock replica restore "
            "--accept-loss`, or accept_loss=True"
        )

    def _fork_in(self, backups: Sequence[Listed], catalog: Catalog) -> Fork | None:
        """Compare the pieces of successive backups, as far as those have the last one's history."""
        history = backups[-1].history
        pieces = self._pieces_of(each for each in with_folders(catalog, history) if each in backups)
        return find_fork(pieces, partial(self.read_piece, history))

    def _pieces_of(self, backups: Iterable[Listed]) -> list[ListedPiece]:
        folders = map(folder_of, backups)
        return sorted(each for it in folders for name, each in self._files_in(it) if name == each.name)

    def _files_in(self, folder: str) -> list[tuple[str, ListedPiece]]:
        """Return the names of the pieces in a folder, and of their unfinished uploads."""
        names = self._thread.run(f"list {folder}", lambda place: place.folder(folder).names())
        return [(name, listed) for name in names if (listed := parse_piece(folder, name))]

    def read_piece(self, history: int, listed: ListedPiece) -> Piece:
        """Raises `DamagedPiece`, or `IncompatibleCode` for the format of a later release."""
        reader = _Reader(self._thread, listed.path)
        if not 0 < (size := reader.size()) <= _PIECE_BYTES_MAX:
            raise DamagedPiece(f"{listed.path} is damaged")
        return decode_piece(reader.read(0, size), listed, history)

    def _prune_pieces(self, new: Listed, provisional: Collection[int]) -> None:
        """Empty the folders whose backups are gone, but spare what continues the next backup."""
        catalog = self.catalog()
        backups = catalog.all_of(new.history, *provisional)
        if new not in backups or catalog.overtaken(new.history):
            return
        for gone in with_folders(catalog, new.history, *provisional):
            if gone not in backups and gone < new:
                folder, covered = folder_of(gone), min(each.log_index for each in backups if each > gone)
                self._remove(
                    f"{folder}/{name}" for name, each in self._files_in(folder) if each.last <= covered
                )
                self._thread.run(f"delete {folder}", partial(_remove_folder, folder))


class _Reader:
    """As much of a `File` as reading a backup takes."""

    def __init__(self, thread: StoreThread, name: str) -> None:
        self._thread = thread
        self._name = name
        self._action = f"read {name or 'the backup'}"

    def size(self) -> int:
        return self._thread.run(self._action, lambda place: place.size(self._name))

    def read(self, offset: int, size: int) -> bytes:
        return self._thread.run(self._action, lambda place: place.read(self._name, offset, size))

    def close(self) -> None:
        """Nothing stays open between two reads."""


def _upload(thread: StoreThread, name: str, source: BackupFile, label: Label, place: Place) -> None:
    with place.create(name, source.footer.stored.size) as append:

        def write(data: bytes) -> None:
            thread.note_progress()
            append(data)

        stream_backup(write, source.snapshot, source.chunks(), lambda: label)
        thread.note_progress()


def _remove(name: str, place: Place) -> None:
    with suppress(FileNotFoundError):
        place.remove(name)


def _remove_folder(name: str, place: Place) -> None:
    place.folder(name).remove_if_empty()


def _is_incomplete(footer: Footer | None) -> bool:
    return bool(footer and footer.label and footer.label.omitted)


def _landmarks_in(footer: Footer) -> list[Landmark]:
    return [Landmark(*each) for each in footer.label.landmarks] if footer.label else []


def _unfinished(catalog: Catalog, history: int, member: int | None = None) -> Iterator[str]:
    for found in filter(None, map(_UNFINISHED.fullmatch, catalog.names)):
        if int(found[1], 16) == history and member in (None, int(found[2], 16)):
            yield found[0]
