"""`BackupStore`: lists, adds and prunes the backups at a location, away from the member's event loop."""

from __future__ import annotations

import asyncio
import re
import secrets
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TypeVar, TypeVarTuple

from oarlock.errors import StorageError
from oarlock.host.clock import monotonic
from oarlock.host.concurrency.threads import start_thread
from oarlock.library.backup_store.catalog import Catalog, Listed
from oarlock.library.backup_store.places import (
    Place,
    StoreFailure,
    is_url,
    open_in,
    place_at,
    reporting,
    resolved,
    shown,
)
from oarlock.library.backup_store.sites import Site
from oarlock.library.backups import BackupFile, stream_backup
from oarlock.node.rules import has_forked
from oarlock.raft.types import StoredSnapshot
from oarlock.storage.snapshot_file import Footer, Label
from oarlock.wire.handshake import Landmark

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

_RECONNECT_SECONDS = 60.0
"""How often a failing driver is replaced. Some never reconnect, or read their credentials only once."""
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
        busy_since: When the running access to the store has begun, by `monotonic`; None without one.
    """

    def __init__(self, location: str) -> None:
        self._location = location
        self.name = shown(location)
        self.busy_since: float | None = None
        self._connected: Place | None = None
        self._connected_at = 0.0
        self._is_closed = False
        self._footers: dict[Listed, Footer | None] = {}
        """What the last pruning has read, so that the next one need not open every backup again."""

    async def call(self, function: Callable[[*Ts], T], *arguments: *Ts) -> T:
        """Run a function in a thread for which neither the member nor the exit of its process waits."""
        outcome: Future[T] = Future()

        def run() -> None:
            if outcome.set_running_or_notify_cancel():
                try:
                    outcome.set_result(function(*arguments))
                except Exception as error:
                    outcome.set_exception(error)

        waiting = asyncio.wrap_future(outcome)
        start_thread(run, "oarlock-backups")
        return await waiting

    def close(self) -> None:
        """Make the running calls fail at their next step. This does not block."""
        self._is_closed = True

    def _begin(self, action: str) -> None:
        if self._is_closed:
            raise StoreFailure(f"{self.name}: cannot {action}, because the member stops")
        self.busy_since = monotonic()

    @contextmanager
    def _step(self, action: str) -> Iterator[None]:
        self._begin(action)
        try:
            with reporting(self._location, action):
                yield
        except StoreFailure:
            if monotonic() > self._connected_at + _RECONNECT_SECONDS:
                self._connected = None
            raise
        finally:
            self.busy_since = None

    def _place(self) -> Place:
        if self._connected is None:
            with self._step("connect"):
                self._connected, self._connected_at = place_at(self._location), monotonic()
        return self._connected

    def path_of(self, name: str) -> str:
        """Return what messages call a file."""
        return f"{self.name.rstrip('/')}/{name}" if name else self.name

    def catalog(self) -> Catalog:
        place = self._place()
        with self._step("list the backups"):
            return Catalog(place.names())

    def open(self, name: str) -> BackupFile:
        step = partial(self._step, f"read {name or 'the backup'}")
        return BackupFile(self.path_of(name), partial(open_in, self._place(), name, step))

    def content_of(self, listed: Listed) -> StoredSnapshot | None:
        """Return the metadata of a backup, or None if its end is missing or damaged."""
        return footer.stored if (footer := self._footer_of(listed)) else None

    def site_of(self, listed: Listed) -> Site:
        """Return where a backup was written. The site of a damaged one differs from no other."""
        return Site.of_backup(footer) if (footer := self._footer_of(listed)) else Site("", frozenset())

    def landmarks_of(self, listed: Listed) -> list[Landmark]:
        return _landmarks_in(footer) if (footer := self._footer_of(listed)) else []

    def rival_of(self, newest: Listed, catalog: Catalog, own: Site) -> Listed | None:
        """Return a backup from another site than the newest, unless only the newest is from the own site."""
        last = self.site_of(newest)
        for each in catalog.ends():
            site = self.site_of(each)
            if site.differs_from(last) and (own.differs_from(last) or not own.differs_from(site)):
                return each
        return None

    def _footer_of(self, listed: Listed) -> Footer | None:
        try:
            return self.open(listed.name).footer
        except StoreFailure:
            raise
        except StorageError:
            return None

    def add(self, new: Listed, source: BackupFile, label: Label, member: int) -> bool:
        """Upload a backup and read it back. Only then it gets its name, unless another member was faster."""
        place, stored = self._place(), source.footer.stored
        temporary = f"unfinished-{new.history:x}-{member:x}-{secrets.token_hex(8)}.tmp"
        with suppress(StoreFailure):  # A store that forbids deletions still gets its backups.
            self._remove(_unfinished(self.catalog(), new.history, member))
        try:
            with self._step("write a backup"), place.create(temporary, stored.size) as append:
                stream_backup(append, source.snapshot, self._watched(source.chunks()), label)
            self.open(temporary).verify()
            last = self.catalog().newest_of(new.history)
            if last is not None and last.number >= new.number:
                return False
            with self._step("name the new backup"):
                place.rename(temporary, new.name)
        finally:
            with suppress(Exception):  # If it is still there afterwards, the next backup deletes it.
                place.remove(temporary)
        if self.content_of(new) != stored:
            raise StorageError(f"{self.path_of(new.name)}: the store has damaged this backup")
        return True

    def _watched(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        for chunk in chunks:
            self._begin("write a backup")
            yield chunk

    def prune(self, new: Listed, keep: int, before: Catalog) -> None:
        """Delete what a verified backup has made obsolete, including the uploads that began before it."""
        catalog = self.catalog()
        self._footers, fork = self._ancestors_of(new, catalog)
        self._remove(each.name for each in catalog.obsolete(new, keep) if each in self._footers)
        self._remove(_unfinished(before, new.history))
        if fork is not None:
            raise StorageError(
                f"{self.path_of(fork.name)} has entries that this cluster lacks: it has gone back to older "
                "disks, or a copy of its disks has run. That backup and the earlier ones are not pruned. "
                "Restore it, or move all of them away"
            )

    def _ancestors_of(
        self, new: Listed, catalog: Catalog
    ) -> tuple[dict[Listed, Footer | None], Listed | None]:
        """Return the backups that lead up to `new`, and the one before them if the log has forked from it."""
        ancestors: dict[Listed, Footer | None] = {}
        if (later := self._footer_of(new)) is None:
            return ancestors, None
        successor = new
        for each in catalog.before(new):
            # A damaged backup is passed over, so that it hides neither a move nor a fork.
            if (footer := self._footers.get(each) or self._footer_of(each)) is not None:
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
            with self._step(f"delete {name}"), suppress(FileNotFoundError):
                self._place().remove(name)


def _landmarks_in(footer: Footer) -> list[Landmark]:
    return [Landmark(*each) for each in footer.label.landmarks] if footer.label else []


def _unfinished(catalog: Catalog, history: int, member: int | None = None) -> Iterator[str]:
    for found in filter(None, map(_UNFINISHED.fullmatch, catalog.names)):
        if int(found[1], 16) == history and member in (None, int(found[2], 16)):
            yield found[0]
