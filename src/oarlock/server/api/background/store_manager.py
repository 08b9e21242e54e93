"""Manages a member's store across restarts, in the server and in the simulator."""

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path

from oarlock.errors import LOST_DATA, DataDirError, DiskFailure, DiskFull, Stopped, StorageError, UsageError
from oarlock.node import rules
from oarlock.node.ports import HaltRequired, ReopenRequired
from oarlock.node.rules import LossCause, RecoveryAction
from oarlock.node.suspect_data import SuspectData, SuspectDataError
from oarlock.runtime.runtime import Runtime
from oarlock.server.api.background.corruption_handler import CorruptionHandler
from oarlock.server.api.background.store_check import StoreCheck
from oarlock.server.kv import Store
from oarlock.server.kv.errors import StoreDamaged
from oarlock.storage import DataDir

_log = logging.getLogger("oarlock.etcd")


def _destroy(directory: DataDir) -> None:
    if not directory.store_discarded:
        directory.check_store_can_be_rebuilt()
    Store.destroy(directory.kv_dir)


class StoreManager:
    """Opens one member's store, sets up its consistency check, and diagnoses its failures."""

    def __init__(self) -> None:
        self._opened: tuple[DataDir, Store] | None = None
        self._had_data = False
        self._after: StorageError | None = None
        """The error that caused the last restart; cleared once a majority has verified the store."""
        self._handler: CorruptionHandler | None = None
        self._failed_entry = 0
        self._must_rebuild = False

    def open[S: Store](self, directory: DataDir, open_store: Callable[[Path], S]) -> S:
        """Open the store. An unreadable store is deleted, and rebuilt from the snapshot and the log."""
        if self._must_rebuild:
            _destroy(directory)
            self._must_rebuild = False
        try:
            store = open_store(directory.kv_dir)
        except DataDirError as error:
            _log.warning("%s; rebuilding it from the log", error)
            _destroy(directory)
            store = open_store(directory.kv_dir)
        self._opened, self._had_data = (directory, store), store.applied_index > 0
        return store

    def watch(self, store: Store, runtime: Runtime, timeout: float) -> StoreCheck:
        """Return the consistency check for the open store, for the caller to run."""
        # Data on disk may have been corrupted since it was written.
        runtime.set_unverified(self._had_data or self._after is not None)
        self._handler = handler = CorruptionHandler(
            store, runtime, runtime.leave, after=self._after, timeout=timeout
        )
        loop = asyncio.get_running_loop()

        def damaged(error: Exception) -> None:
            loop.call_soon_threadsafe(handler.damaged, error)

        store.on_damage.append(damaged)
        return StoreCheck(store, runtime, runtime, handler)

    async def diagnose(self, error: BaseException) -> BaseException:
        """Classify an error while the store is still open: see `oarlock.node.ports.Application`."""
        opened, self._opened = self._opened, None
        if self._handler is not None:
            self._after, self._handler = self._handler.after, None
        if isinstance(error, LOST_DATA):
            self._after = error
            return error
        if opened is None or isinstance(error, DiskFull | UsageError | Stopped):
            return error
        directory, store = opened
        directory.doubt_store(f"{type(error).__name__}: {error}")  # or every start would hit it again
        entry, rebuilt = store.failed_entry, isinstance(self._after, StoreDamaged)
        if isinstance(error, DiskFailure) or not (entry or isinstance(error, StoreDamaged)):
            return error
        damaged = not entry or (rebuilt and not await asyncio.to_thread(store.is_readable))
        remedy = rules.remedy(rebuilt=rebuilt, damaged=damaged, entry=entry, failed_before=self._failed_entry)
        what = f"entry {entry} cannot be applied: {type(error).__name__}: {error}" if entry else str(error)
        if remedy is RecoveryAction.HALT:
            return HaltRequired(
                f"{what}. It failed again with a rebuilt store, so this is a bug. This member keeps its "
                "data, and resumes when started with a release that can apply the entry. Please report "
                "this. If its peers have applied the entry, see `oarlock member replace --help`"
            )
        if remedy is RecoveryAction.REPLACE:
            reason = f"{what}, although the store was rebuilt from the snapshot and log"
            self._after = SuspectDataError(SuspectData(reason, cause=LossCause.DIVERGED))
            return self._after
        self._after, self._failed_entry, self._must_rebuild = StoreDamaged(what), entry, True
        return ReopenRequired(f"{what}. This member rebuilds its store from its snapshot and log")
