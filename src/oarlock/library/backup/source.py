"""`StoreSource`: tells a member without data what its backups' location has, and restores from there."""

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from hashlib import blake2b
from pathlib import Path

from msgspec.structs import replace

from oarlock.errors import DataDirError, DiskFailure, IncompatibleCode, StorageError, UsageError
from oarlock.host.clock import monotonic
from oarlock.host.files import discard_tree
from oarlock.host.timeouts import wait_for
from oarlock.library.backup.catalog import Catalog, Listed
from oarlock.library.backup.pieces import ListedPiece
from oarlock.library.backup.places import StoreFailure
from oarlock.library.backup.restore import describe_incomplete, report, restore_member
from oarlock.library.backup.roll_forward import Reached, roll_forward
from oarlock.library.backup.settings import Backups
from oarlock.library.backup.sites import Site
from oarlock.library.backup.store import BackupStore
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.identity import BootstrapArguments, initial_members, removed_member
from oarlock.node.backup_bootstrap import Offer
from oarlock.node.force_new_cluster import locked
from oarlock.node.restore import PARTS
from oarlock.raft.types import Configuration
from oarlock.storage import RealFiles

_log = logging.getLogger("oarlock.library")

_LIST_SECONDS = 2.0
_FIRST_SECONDS = 0.2
"""How long a start waits for the first listing before it asks its peers."""
_JOIN_SECONDS = 10.0
"""How long a member that only joins waits for its cluster before it names the newest backup."""
_REPLAY = ".oarlock-replay"
"""The folder in the data directory for the state that the shipped log leads to."""
_VOLUMES = "If this member's volume is missing, mount it"
_BY_HAND = "restore a backup of your choice with `oarlock replica restore`"


class StoreSource:
    """Implements `oarlock.node.ports.BackupSource`.

    Args:
        machine: The member's own. It replays the shipped log of objects, and is then reset.
    """

    def __init__(
        self,
        settings: Backups,
        origin: BootstrapArguments,
        data_dir: Path,
        machine: CheckedMachine,
        has_file: bool,
    ) -> None:
        self._machine = machine
        self._replayed: tuple[Offer, Offer, Reached] | None = None
        """The offer of a listing, what its replay has made of that, and the state."""
        self._has_file = has_file
        """Whether this is a ready member, whose file may be older than the removal of a host."""
        self._settings = settings
        self._origin = origin
        self._data_dir = data_dir
        self._store: BackupStore
        self.offer = Offer()

    @asynccontextmanager
    async def watching(self) -> AsyncIterator[None]:
        self._store = store = BackupStore(str(self._settings.location))
        self.offer, listed = Offer(unknown=f"{store.name} has not responded yet"), asyncio.Event()

        async def watch() -> None:
            advise_at = math.inf if self._origin.may_found else monotonic() + _JOIN_SECONDS
            while True:
                if self.offer.name and monotonic() >= advise_at:
                    advise_at = math.inf
                    _log.warning(
                        "this member only joins a cluster, so it restores no backup. If all data is lost, "
                        "run `oarlock replica restore --initial-cluster` with %s on each host, and name all "
                        "hosts in that flag",
                        self.offer.path,
                    )
                former, self.offer = self.offer, await store.call(self._read_offer)
                if self.offer == Offer() != former:
                    self._warn_of_empty_start()
                listed.set()
                await asyncio.sleep(_LIST_SECONDS)

        task = asyncio.create_task(watch())
        try:
            with suppress(TimeoutError):
                await wait_for(listed.wait(), _FIRST_SECONDS)
            yield
        finally:
            task.cancel()
            store.close()
            self._replayed = None
            discard_tree(self._data_dir / _REPLAY)

    def _warn_of_empty_start(self) -> None:
        if self._settings.restore and self._origin.may_found:
            _log.warning(
                "this member has no data, and has found no backup in %s. Unless other members have data, the "
                "cluster begins empty. If it is not new, stop all members, move their new data directories "
                "away, and correct the location",
                self._store.name,
            )

    def _read_offer(self) -> Offer:
        try:
            offer, _, _ = self._list()
        except StoreFailure as error:
            return Offer(unknown=str(error))
        return self._replayed[1] if self._replayed and self._replayed[0] == offer else offer

    def _list(self) -> tuple[Offer, Listed | None, list[ListedPiece]]:
        catalog = self._store.catalog()
        if (newest := catalog.newest()) is None:
            return Offer(), None, []
        refusal = self._refusal(newest, catalog)
        pieces = [] if refusal else self._store.pieces_after(newest)
        end = max((each.last for each in pieces), default=newest.log_index)
        offer = Offer(newest.name, self._store.path_of(newest.name), end, refusal)
        if pieces:
            offer = offer._replace(pieces=blake2b(repr(pieces).encode()).hexdigest())
        return offer, newest, pieces

    def _refusal(self, newest: Listed, catalog: Catalog) -> str:
        """Return why the newest backup is not to be restored, or ""."""
        store, own = self._store, Site.of_member(self._origin)
        if conflict := store.conflict(catalog, own):
            return (
                f"{conflict}. {_VOLUMES}. Otherwise, compare them with `oarlock inspect`, "
                f"and move the wrong cluster's files away, or {_BY_HAND}"
            )
        path = store.path_of(newest.name)
        if (site := store.site_of(newest)).has_other_token_than(own):
            return (
                f"the newest backup, {path}, is another cluster's: its cluster_token is {site.token!r}, and "
                f"this member's is {own.token!r}. If this is that cluster, correct cluster_token. Otherwise, "
                f"give each cluster a location of its own. To start from the other's data, {_BY_HAND}"
            )
        if not self._settings.restore:
            return (
                f"a cluster has left backups, of which {path} is the newest. {_VOLUMES}. If all data is "
                f"lost, set restore=True on all members, or {_BY_HAND}. For a new, empty cluster, "
                "choose another location"
            )
        if (footer := store.footer_of(newest)) is None:
            return ""  # The restore reports the damage.
        if footer.label and (incomplete := describe_incomplete(path, footer.label)):
            return incomplete
        saved = footer.stored.snapshot.configuration
        return self._describe_removed(saved, path) or store.describe_fork_before(newest, catalog)

    def _describe_removed(self, saved: Configuration, path: str) -> str:
        if self._has_file and (gone := removed_member(self._origin.members, saved)):
            return (
                f"its file names {gone.name} at {gone.peer_urls[0]}, which is no member in {path}: if it was "
                "removed, the restore would let it in again. Name the current hosts in "
                "`oarlock replica restore --initial-cluster`"
            )
        return ""

    async def replay(self, offer: Offer) -> Offer:
        if replayed := await self._attempt(self._replay, offer):
            self.offer = replayed
        return replayed or offer

    async def restore(self, offer: Offer) -> bool:
        return bool(await self._attempt(self._restore, offer))

    async def _attempt[T](self, step: Callable[[Offer], T], offer: Offer) -> T | None:
        """Run a step. None means that the store has failed, or has something else by now."""
        try:
            return await self._store.call(step, offer)
        except StoreFailure as error:
            _log.warning("the restore is retried: %s", error)
            await asyncio.sleep(_LIST_SECONDS)
            return None
        except DataDirError, DiskFailure:
            raise
        except StorageError as error:
            raise StorageError(
                f"{error}. It is the newest backup, so no cluster is bootstrapped. To go back to the one "
                "before, and lose any later writes that were not shipped, move this file away"
            ) from None

    def _replay(self, offer: Offer) -> Offer | None:
        present, newest, pieces = self._list()
        if newest is None or present != offer:
            return None
        _log.warning("no member has data, so this one replays the log after %s", offer.path)
        work, adapter, self._replayed = self._data_dir / _REPLAY, self._machine.adapter, None
        try:
            with locked(RealFiles(), self._data_dir, create=True):
                discard_tree(work)
                work.mkdir(exist_ok=True)
                reached = roll_forward(self._store, newest, pieces, self._machine, work)
        except (UsageError, IncompatibleCode) as error:
            return offer._replace(refusal=str(error))
        finally:
            if adapter.applied_index:  # The member may yet join a cluster, and get its whole log.
                adapter.reset()
        saved = reached.backup
        if refusal := describe_incomplete(reached.summary, saved.label) or self._describe_removed(
            saved.snapshot.configuration, reached.summary
        ):
            return offer._replace(refusal=refusal)
        replayed = offer._replace(log_index=saved.snapshot.index, state=reached.digest or offer.name)
        self._replayed = offer, replayed, reached
        return replayed

    def _restore(self, offer: Offer) -> bool:
        if self._read_offer() != offer:
            return False
        origin, data_dir = self._origin, self._data_dir
        if not origin.members:  # With `bootstrap_expect`, the others join this member.
            origin = replace(origin, members=initial_members({origin.name: origin.peer_url}, origin.token))
        _log.warning("no member has data, so this one restores %s", offer.path)
        with locked(RealFiles(), data_dir, create=True):
            beside = {each.name for each in data_dir.iterdir()}.difference(PARTS)
            if offer.state and self._replayed:
                *_, reached = self._replayed
            else:
                reached = Reached(backup := self._store.open(offer.name), backup.label.date)
            restore_member(reached.backup, data_dir, origin, beside, reached.digest)
        report(reached, data_dir)
        return True
