"""`BackupSchedule`: writes a backup whenever the store lacks a recent one.

The store is the only record of the schedule, so nothing is logged, and nothing has to be handed over. Every
member looks at it. When a backup is due, they take their turns a moment apart, and hold back while one says
that it is writing. So a member that stands by or cannot reach the store is passed over. Turns only save work:
two members that write at once do no harm.
"""

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from oarlock.errors import Busy, StorageError
from oarlock.host.clock import monotonic
from oarlock.host.concurrency.background import EXIT_SECONDS, allow_at_exit
from oarlock.library.backup.catalog import Catalog, Listed
from oarlock.library.backup.places import StoreFailure
from oarlock.library.backup.restore import describe_incomplete
from oarlock.library.backup.settings import Backups
from oarlock.library.backup.sharing import Sharing
from oarlock.library.backup.shipper import LogShipper
from oarlock.library.backup.sites import Site
from oarlock.library.backup.store import BackupStore
from oarlock.library.backup.turns import in_turn, last_command
from oarlock.library.backup_file import BackupFile
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.identity import BootstrapArguments
from oarlock.library.in_thread import in_thread
from oarlock.node.history import landmark_at, logged_id
from oarlock.node.rules import State
from oarlock.raft import NodeId
from oarlock.raft.types import StoredSnapshot
from oarlock.runtime.peer_messages import send, subscribe
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.status import BackupStatus
from oarlock.storage.snapshot_file import Label
from oarlock.storage.snapshots import snapshot_name

_log = logging.getLogger("oarlock.library")

LOOK_SECONDS = 60.0
"""The longest time between two listings. An idle cluster, too, has to notice that its backup is gone."""
_NEWS_SECONDS = 3.0
"""The time between two listings while another member reports a backup that this one has not found."""
_MEMORY_SECONDS = 4 * LOOK_SECONDS
"""How long a member is taken to have another location, after its last report."""
_TICK_SECONDS, _TICK_SECONDS_MIN = 0.5, 0.05
_TURN_TICKS = 4
"""The distance between two members' turns, and for how long one holds back after another has spoken."""
FAILURE_SECONDS = 10.0
"""A store that fails for a shorter time raises no alarm."""
_RETRY_SECONDS, _RETRY_SECONDS_MAX = 5.0, 600.0
GRACE_SECONDS_MIN, _GRACE_SECONDS_MAX = 10.0, 3600.0
"""A backup may take one period, within these limits, before it is overdue."""
_HISTORY_SECONDS = 5.0
"""How long a backup waits for the history ID, which a cluster usually gets in a moment."""
STOP_SECONDS = 5.0
"""How long a stop waits for the rest of the log, and before that for a backup which the log needs."""
_SKEW_SECONDS = 60.0
_DATE = "%Y%m%dT%H%M%SZ"


class Writing(msgspec.Struct, frozen=True, tag="backup"):
    """An out-of-band message that a member repeats while it writes a backup."""


class Found(msgspec.Struct, frozen=True, tag="backup-found"):
    """An out-of-band message with the cluster's newest backup in a member's latest listing."""

    name: str
    may_found: bool = True


class BackupSchedule:
    """One member's part in the scheduled backups. Create it before the member applies its first entry.

    Args:
        take_snapshot: Returns a snapshot with every command that was acknowledged before the call. If its
            argument is true, the commands that this member has applied are enough.
    """

    def __init__(
        self,
        runtime: Runtime,
        machine: CheckedMachine,
        settings: Backups,
        origin: BootstrapArguments,
        data_dir: Path,
        take_snapshot: Callable[[bool], Awaitable[BackupFile]],
    ) -> None:
        self._runtime = runtime
        self._machine = machine
        self._settings = settings
        self._origin = origin
        self._data_dir = data_dir
        self._take_snapshot = take_snapshot
        self._store = BackupStore(str(settings.location))
        self._shortest = min(settings.every, settings.log_every or math.inf)
        self._tick = max(min(_TICK_SECONDS, self._shortest / 10), _TICK_SECONDS_MIN)
        self._catalog = Catalog(())
        self._newest: Listed | None = None
        """This history's newest backup, unless a restore would not get this cluster's state from it."""
        self._content: StoredSnapshot | None = None
        self._covered = 0
        """The index up to which the state is known to be that of the newest backup."""
        self._written_at = self._looked_at = self._heard_at = -math.inf
        self._due_since: float | None = None
        self._is_writing = False
        self._write_pause = self._retry_at = 0.0
        """The pause is 0 unless this member has failed to write the backup that is due."""
        self._problem = self._conflict = self._mistake = self._unpruned = ""
        self._failing_since = self._misplaced_since = math.inf
        self._failed_at = self._began = monotonic()
        self._is_stranger = False
        """Whether this cluster was bootstrapped empty, and the location only has the backups of others."""
        self._is_unprotected = False
        """What the log has last said."""
        self._sharing = Sharing(_MEMORY_SECONDS)
        self._may_found: dict[NodeId, bool] = {}
        self._compared: tuple[str, ...] = ()
        """The listing that `_site_conflict` is about."""
        self._site_conflict = ""
        subscribe(runtime, Writing | Found, self._hear)
        self._shipper: LogShipper | None = None
        if settings.log_every is not None:
            location = str(settings.location)
            self._shipper = LogShipper(runtime, machine, location, settings.log_every, lambda: self._newest)
            allow_at_exit(EXIT_SECONDS + 2 * STOP_SECONDS)

    def _hear(self, sender: NodeId, message: Writing | Found) -> None:
        if isinstance(message, Found):
            self._sharing.hear(sender, message.name)
            self._may_found[sender] = message.may_found
        else:
            self._heard_at = monotonic()

    def status(self) -> BackupStatus:
        shipper = self._shipper
        return BackupStatus(
            location=self._store.name,
            newest="" if self._newest is None else self._newest.name,
            overdue=self._unprotected(),
            writing=self._is_writing,
            problem=self._mistake
            or self._problem
            or (shipper.describe() if shipper else "")
            or self._unpruned,
            conflict=self._conflict or (shipper.conflict if shipper else ""),
        )

    def _unprotected(self) -> float:
        """Return for how long a restore could not be relied on to bring back a recent state."""
        since = self._misplaced_since
        if self._failed_at >= self._failing_since + FAILURE_SECONDS:
            since = min(since, self._failing_since)
        return max(self._overdue(), monotonic() - since, self._shipper.overdue() if self._shipper else 0.0)

    def _overdue(self) -> float:
        grace = min(max(self._settings.every, GRACE_SECONDS_MIN), _GRACE_SECONDS_MAX)
        return 0.0 if self._due_since is None else max(monotonic() - self._due_since - grace, 0.0)

    async def run(self) -> None:
        """Keep the schedule until cancelled. No failure of a backup stops the member."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._work())
                if self._shipper is not None:
                    tasks.create_task(self._shipper.run(self._tick))
                while True:  # Unlike `_work`, this loop keeps running even if the store hangs.
                    self._note_if_due()
                    self._log_change()
                    if self._is_writing and not self._store.is_silent:
                        send(self._runtime, Writing(), self._runtime.others)
                    await asyncio.sleep(self._tick)
        finally:
            self._store.close()

    async def before_stop(self) -> None:
        """Write a backup if the rest of the log would continue none. `run` has to have ended."""
        if self._shipper is not None and self._runtime.is_running:
            await self._at_stop(self._write_last_backup(self._shipper))

    async def after_stop(self) -> None:
        """Ship the rest of the log, once the member acknowledges nothing more."""
        if self._shipper is not None:
            await self._at_stop(self._shipper.ship())
            self._shipper.close()

    async def _at_stop(self, work: Awaitable[None]) -> None:
        try:
            async with asyncio.timeout(STOP_SECONDS):
                await work
        except Exception as error:
            cause = str(error) or f"it takes more than {STOP_SECONDS:.0f} s"
            _log.warning("stopping, although %s may lack the latest writes: %s", self._store.name, cause)
        finally:
            self._store.close()

    async def _write_last_backup(self, shipper: LogShipper) -> None:
        runtime, machine = self._runtime, self._machine
        self._note_if_due()
        if (self._newest is None and self._due_since is not None) or shipper.needs_backup:
            await self._look()
        if shipper.has_hole:
            await shipper.ship()
        is_needed = shipper.needs_backup or (self._newest is None and self._due_since is not None)
        # Without a barrier, this member's state may be older than the last backup, which would be a conflict.
        last = self._catalog.newest_of(self._history())
        is_recent = runtime.applied_index >= max(shipper.gap, last.log_index if last else 0)
        is_fit = (
            machine.is_verified and machine.tracker.may_snapshot and not machine.adapter.backend.provisional
        )
        if is_needed and is_recent and is_fit and (runtime.leader_id or self._is_survivor()):
            await self._write(self._last_snapshot)
            if self._newest is None:  # Another member was faster.
                await self._look()

    async def _last_snapshot(self, salvages: bool) -> BackupFile:
        index = (await self._runtime.write_snapshot()).snapshot.index
        return await in_thread(BackupFile.at, self._data_dir / "snapshots" / snapshot_name(index))

    def _log_change(self) -> None:
        was_unprotected, self._is_unprotected = self._is_unprotected, bool(self._unprotected())
        has_logged_cause = self._conflict or self._mistake or self._problem
        if self._is_unprotected and not (was_unprotected or has_logged_cause):
            late = self._shipper.describe() if self._shipper and not self._overdue() else ""
            _log.warning(
                "%s", late or "a backup is overdue: it is still being written, or no member can take it"
            )
        elif was_unprotected and not self._is_unprotected:
            _log.warning("the backups in %s are in order again", self._store.name)

    def _note_if_due(self) -> None:
        adapter = self._machine.adapter
        changes = [last_command(adapter)]
        # A member that stands by cannot compare what it has loaded. A stranger may have loaded an empty
        # state, whose backup would turn off the restore of the real one.
        if self._machine.tracker.is_in_force and not self._is_stranger:
            changes.append(adapter.replaced_at)
        has_changed, period = max(changes) > self._covered, self._settings.every
        if self._shipper is not None:
            self._shipper.update()
            if self._shipper.needs_backup:
                has_changed, period = True, self._shortest
        if not has_changed or monotonic() < self._written_at + period:
            self._due_since = None
        elif self._due_since is None:
            self._due_since = monotonic()

    async def _work(self) -> None:
        runtime, every, pause = self._runtime, self._settings.every, 0.0
        tried_at = -math.inf
        while not (runtime.failed.done() or runtime.removed.done()):
            is_bootstrapping = not self._history() and self._catalog.newest() and not self._is_stranger
            has_news = is_bootstrapping or self._sharing.has_news(self._catalog)
            seconds = pause or (_NEWS_SECONDS if has_news else LOOK_SECONDS)
            if (self._has_turn() and not pause) or monotonic() >= tried_at + min(every, seconds):
                try:
                    await self._look()
                    pause = 0.0
                except Exception as error:
                    self._note_failure(error)
                    pause = min(2 * pause or _RETRY_SECONDS, LOOK_SECONDS)
                else:
                    await self._write_in_turn()
                tried_at = monotonic()
            await asyncio.sleep(self._tick)

    async def _write_in_turn(self) -> None:
        """Write a backup if it is this member's turn. A failure counts until any member has written one."""
        if self._has_turn():
            try:
                await self._write(self._take_snapshot)
                self._write_pause = 0.0
            except Exception as error:
                self._note_failure(error)
                pause = min(2 * self._write_pause or _RETRY_SECONDS, self._settings.every, _RETRY_SECONDS_MAX)
                # Each of the others gets its turn first, because only this member may have the problem.
                turns = (len(self._runtime.others) + 2) * _TURN_TICKS * self._tick
                self._write_pause, self._retry_at = pause, monotonic() + max(pause, turns)
        if not self._write_pause or self._due_since is None:
            self._problem, self._failing_since, self._write_pause = "", math.inf, 0.0

    def _note_failure(self, error: Exception) -> None:
        if str(error) != self._problem:
            _log.warning("the scheduled backups have a problem, and are retried: %s", error)
        self._problem = str(error)
        # An election or a deployment only delays a backup, which shows once it is overdue.
        if isinstance(error, StorageError):
            self._failed_at = monotonic()
            self._failing_since = min(self._failing_since, self._failed_at)

    def _has_turn(self) -> bool:
        runtime, machine = self._runtime, self._machine
        if self._due_since is None or not (machine.is_verified and machine.tracker.may_snapshot):
            return False
        if self._write_pause and monotonic() < self._retry_at:
            return False
        if machine.tracker.is_unmigrated and not self._overdue():
            return False
        # A snapshot that the majority's code cannot read would hinder a rollback.
        is_canary = machine.adapter.backend.provisional
        if (is_canary or not runtime.leader_id) and not self._overdue():
            return False
        turn = _TURN_TICKS * self._tick
        delay = 0.0 if logged_id(runtime.raft) or self._newest else _HISTORY_SECONDS
        free_since = max(self._due_since + delay, self._heard_at + turn)
        return monotonic() >= free_since + in_turn(runtime).index(runtime.node_id) * turn

    def _history(self) -> int:
        """Return the ID that names this cluster's backups, which may be provisional; 0 if there is none."""
        runtime = self._runtime
        configuration = runtime.raft.committed_configuration
        provisional = runtime.owner.initial_incarnations()
        if configuration.history or runtime.node_id not in configuration.ids:
            return logged_id(runtime.raft)
        if last := self._catalog.newest_of(*provisional):
            return last.history
        # Without a leader, members that have never met could each choose another one.
        return provisional[0] if provisional and runtime.leader_id else 0

    async def _look(self) -> None:
        """Find out which backup this cluster has."""
        store, reports = self._store, self._sharing.take_reports()
        catalog = await store.call(store.catalog)
        while True:
            try:
                return await self._examine(catalog, reports)
            except StoreFailure:
                # Another member may have pruned a backup since the listing.
                read, catalog, reports = catalog.ends(), await store.call(store.catalog), {}
                if all(each.name in catalog.names for each in read):
                    raise

    async def _examine(self, catalog: Catalog, reports: dict[NodeId, str]) -> None:
        store, self._catalog = self._store, catalog
        newest = catalog.newest_of(self._history())
        if newest is not None:
            send(self._runtime, Found(newest.name, self._origin.may_found), self._runtime.others)
        self._sharing.compare(reports, catalog, monotonic())
        has_own = newest or catalog.newest_of(*self._runtime.owner.initial_incarnations())
        self._is_stranger = not has_own and catalog.newest() is not None and self._was_bootstrapped_empty()
        footer = await store.call(store.footer_of, newest) if newest else None
        mistake = self._describe_unshared() or self._describe_lack_of_initial_members()
        if newest and footer and footer.label:
            mistake = mistake or describe_incomplete(store.path_of(newest.name), footer.label)
        self._note_misplaced(await self._find_conflict(newest), mistake)
        if newest is None or footer is None or await self._is_misleading(newest):
            self._adopt(None, None)
        else:
            self._adopt(newest, footer.stored)
        self._looked_at = monotonic()

    def _was_bootstrapped_empty(self) -> bool:
        status = self._runtime.status()
        if status.history is None or status.history.origin != "bootstrap":
            return False
        # A member that has only lost its disk bootstraps, too, until its cluster replaces it.
        is_waiting = status.state == State.BOOTSTRAPPING and monotonic() > self._began + FAILURE_SECONDS
        return is_waiting or bool(self._history())

    async def _find_conflict(self, newest: Listed | None) -> str:
        """Return why this member would refuse the newest backup, had all members lost their data."""
        store, catalog, origin = self._store, self._catalog, self._origin
        if self._is_stranger and (other := catalog.newest()):
            return f"{store.name} has {other.name}, but this member's cluster began empty, and not from that"
        # A cluster that has just moved is not in doubt for long, and a member that only joins never restores.
        if newest is None or newest != catalog.newest() or not origin.may_found:
            return catalog.conflict() and f"{store.name} {catalog.conflict()}"
        if self._compared != catalog.names:  # Comparing the sites reads two backups of each history.
            self._site_conflict = await store.call(store.conflict, catalog, Site.of_member(origin))
            self._compared = catalog.names
        return self._site_conflict

    def _describe_unshared(self) -> str:
        for member, name in sorted(self._sharing.apart().items()):
            if (other := self._runtime.configuration.member(member)) is not None:
                return (
                    f"the members do not share the location {self._store.name}: {other.label} has {name} in "
                    "its own, which this member does not find. Give all members the same URL, such as "
                    "s3://bucket/shop, or a directory that all hosts have mounted"
                )
        return ""

    def _describe_lack_of_initial_members(self) -> str:
        runtime = self._runtime
        if runtime.node_id not in runtime.configuration.ids:  # It has just joined, and lacks the members.
            return ""
        others = (self._may_found.get(each, True) for each in runtime.others)
        if not self._settings.restore or self._origin.may_found or any(others):
            return ""
        return (
            "restore=True has no effect, because all members only have `join`, as after `oarlock replica "
            "remove`. After the loss of all data, use `oarlock replica restore --initial-cluster`. To accept "
            "that, turn restore off"
        )

    def _note_misplaced(self, conflict: str, mistake: str) -> None:
        if conflict and not self._conflict:
            _log.warning(
                "%s. If a cluster has begun empty by mistake, stop its members, move their data directories "
                "and its backups away, and start them again. Otherwise, give each cluster a location of its "
                "own",
                conflict,
            )
        if mistake and not self._mistake:
            _log.warning("%s", mistake)
        self._conflict, self._mistake = conflict, mistake
        self._misplaced_since = min(self._misplaced_since, monotonic()) if conflict or mistake else math.inf

    async def _is_misleading(self, newest: Listed) -> bool:
        """Whether a restore would take a copy's state for this cluster's. A new backup reveals that."""
        if newest.log_index > self._runtime.commit_index and self._machine.is_verified:
            await self._runtime.barrier()
            return newest.log_index > self._runtime.commit_index
        return self._catalog.has_successor(newest)

    def _adopt(self, newest: Listed | None, content: StoredSnapshot | None) -> None:
        if newest is None:
            self._covered, self._written_at = 0, -math.inf
        elif newest != self._newest:
            # A backup that has appeared since the last look is no older than that, whatever its date says.
            earliest = self._looked_at if self._newest and newest > self._newest else -math.inf
            self._covered, self._written_at = newest.log_index, max(monotonic() - _age_of(newest), earliest)
            self._due_since, self._write_pause = None, 0.0
        self._newest, self._content = newest, content
        self._note_if_due()

    def _is_survivor(self) -> bool:
        """Whether a member without a leader may have the only copy of the last writes.

        Once its cluster has been restored or recovered, it is a leftover, whose backup would conflict.
        """
        return self._newest is not None or self._catalog.newest() is None

    async def _write(self, take_snapshot: Callable[[bool], Awaitable[BackupFile]]) -> None:
        self._is_writing, shipper = True, self._shipper
        send(self._runtime, Writing(), self._runtime.others)
        try:
            if not (history := self._history()):
                raise Busy("no backup is written until a majority of the members has formed the cluster")
            counterpart = await self._counterpart()  # The snapshot may compact that entry.
            with shipper.keeping_entries() if shipper else nullcontext():
                source = await take_snapshot(self._is_survivor() and not self._runtime.leader_id)
                # By this landmark, a restore knows the pieces that continue the backup.
                if shipper and (last := shipper.landmark(source.snapshot.index)):
                    counterpart.append((last.index, last.term, last.checksum))
            ours, theirs = source.footer.stored, self._content
            is_same = theirs is not None and (ours.size, ours.checksum) == (theirs.size, theirs.checksum)
            if is_same and not (shipper and shipper.needs_backup):
                self._covered = source.snapshot.index  # Loading a snapshot has looked like a change.
                self._note_if_due()
            else:
                await self._upload(source, logged_id(self._runtime.raft) or history, counterpart)
        finally:
            self._is_writing = False

    async def _counterpart(self) -> list[tuple[int, int, int]]:
        """Return this log's entry at the newest backup's last landmark. Forks can have equal terms."""
        theirs = await self._store.call(self._store.landmarks_of, self._newest) if self._newest else []
        if not theirs or (index := max(theirs).index) > self._runtime.commit_index:
            return []
        own = landmark_at(self._runtime.raft.log, index)
        return [] if own is None else [(own.index, own.term, own.checksum)]

    async def _upload(
        self, source: BackupFile, history: int, counterpart: list[tuple[int, int, int]]
    ) -> None:
        store, extensions, began = self._store, self._machine.adapter.extensions, monotonic()
        origin, landmarks = self._origin, (*counterpart, *self._runtime.owner.landmarks())
        provisional = self._runtime.owner.initial_incarnations()
        label = Label(
            int(time.time()),
            extensions.tenure.build,
            origin.known_token,
            origin.join,
            landmarks,
            history if history in provisional else 0,
            source.label.omitted,
        )
        date = f"{datetime.fromtimestamp(label.date, UTC):{_DATE}}"
        first = self._catalog.newest_of(*provisional)
        family = extensions.epoch.origin or (first.history if first else history)
        new = self._catalog.next_of(history, family, source.snapshot.index, date)
        if not await store.call(store.add, new, source, label, self._runtime.node_id):
            return
        _log.info("wrote the backup %s", store.path_of(new.name))
        send(self._runtime, Found(new.name, origin.may_found), self._runtime.others)
        self._newest, self._content, self._due_since = new, source.footer.stored, None
        self._covered, self._written_at = new.log_index, began
        if incomplete := describe_incomplete(store.path_of(new.name), label):
            self._note_misplaced(self._conflict, self._mistake or incomplete)
        try:
            await store.call(store.prune, new, self._settings.keep, self._catalog, provisional)
            self._unpruned = ""
        except StorageError as error:
            _log.warning("%s", error)
            self._unpruned = str(error)


def _age_of(backup: Listed) -> float:
    """Return the seconds since a backup's date. A date in the future must not suspend the schedule."""
    with suppress(ValueError):
        age = time.time() - datetime.fromisoformat(backup.date).timestamp() - 1  # The date is rounded down.
        if age > -_SKEW_SECONDS:
            return max(age, 0.0)
    return math.inf
