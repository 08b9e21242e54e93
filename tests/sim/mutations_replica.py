"""Bugs planted around the core: in log files, snapshots, the replica, the store and sessions.

The core's own tests cannot find them: that takes disks that lose power, processes that die at any point, and
clients that compare answers.
"""

from oarlock.machine.built_in.sessions import Sessions, _Session
from oarlock.machine.dispatcher import Dispatcher
from oarlock.machine.snapshots.reader import StateReader
from oarlock.node import quarantine, rules
from oarlock.node.replacement import JoinHandler
from oarlock.node.vetting import Vetting
from oarlock.raft import reconfiguration
from oarlock.runtime import recovery as replica_recovery
from oarlock.runtime.proposals import Proposals
from oarlock.runtime.reads import Reads
from oarlock.runtime.ready_loop import ReadyLoop
from oarlock.runtime.snapshot_fetcher import SnapshotFetcher
from oarlock.runtime.snapshot_writer import SnapshotWriter
from oarlock.server.kv.apply import txn
from oarlock.server.kv.apply.writer import Writer
from oarlock.server.kv.scan import Index
from oarlock.server.kv.store import Store
from oarlock.storage import disk, record, recovery
from oarlock.storage.datadir import DataDir
from oarlock.storage.disk import DiskStorage
from oarlock.storage.entry_cache import EntryCache
from oarlock.storage.segment import SegmentAllocator
from oarlock.storage.snapshot_file import BlockWriter
from oarlock.storage.snapshots import DiskSnapshots
from oarlock.storage.writer import LogWriter
from tests.raft.mutation import Mutation
from tests.sim.planting import Needs, Planted, has, runs

_ANY_AGE = Mutation(
    "any_age_accepted",
    "a member whose data are older than what the others remember does not take part",
    rules.is_stale,
    "if own.term != mark.term:",
    "if True:\n        return False\n    if False:",
)

STORAGE = (
    Mutation(
        "acknowledged_before_sync",
        "a record must be durable when the writer's call returns",
        LogWriter._write,
        "self._open_file().write_through(record, self._offset)",
        "self._open_file().pwrite(record, self._offset)",
    ),
    Mutation(
        "torn_record_read_as_valid",
        "a record counts if its checksum is right",
        record.decode_payload,
        "if _crc32c(data[begin:end]) != header.payload_crc:",
        "if False:",
    ),
    Mutation(
        "damaged_last_record_taken_for_torn",
        "an invalid last record is removed only if an interrupted write explains it",
        recovery._torn_bytes,
        "if not is_torn(",
        "if False and is_torn(",
    ),
    Mutation(
        "segment_name_not_synced",
        "a segment and its name are durable before any record in it is acknowledged",
        SegmentAllocator._make,
        "self._files.sync_dir(self._directory)",
        "pass",
    ),
    Mutation(
        "hard_state_lost_at_segment_switch",
        "a segment's summary has the latest hard state from before the segment",
        LogWriter._begin_segment,
        "encode_summary(state.summary())",
        "encode_summary(state.summary()._replace(hard_state=type(state.hard_state)()))",
    ),
    Mutation(
        "first_vote_of_a_batch_kept",
        "merged appends have the same effect as separate ones: the last hard state counts",
        disk.merge,
        "if append.hard_state is not None:",
        "if append.hard_state is not None and hard_state is None:",
    ),
    Mutation(
        "sync_error_ignored",
        "a failed sync is final: nothing is acknowledged after it",
        DiskStorage._store,
        "self._failure = disk_failure(error, self._directory)",
        "pass",
    ),
    Mutation(
        "unsynced_tail_counts_after_restart",
        "the last record may be only in the page cache: it is written and synced again before it counts",
        recovery._rewrite_last_record,
        "file.pwrite(data[begin:end], begin)",
        "return",
    ),
    Mutation(
        "replaced_entries_come_back",
        "a batch replaces all stored entries from its first index on",
        EntryCache.add,
        "del self.entries[entries[0].index - self._before.index - 1 :]",
        "del self.entries[entries[-1].index - self._before.index :]",
    ),
    Mutation(
        "vote_not_persisted",
        "F2 state: term and vote are in every record that needs them",
        disk.merge,
        "return appends[0].hard_state, appends[0].entries, appends[0].base",
        "return appends[0].hard_state if appends[0].entries else None, appends[0].entries, appends[0].base",
    ),
    Mutation(
        "snapshot_named_before_sync",
        "a snapshot is durable before it gets its name",
        BlockWriter.finish,
        "self._file.fdatasync()",
        "pass",
    ),
    Mutation(
        "store_kept_after_power_loss",
        "the store is never synced while in use: after a power cut it is discarded and rebuilt",
        DataDir._reason_to_rebuild,
        "if not self.boot_id_matches:",
        "if False:",
    ),
    Mutation(
        "clean_end_claimed_at_the_start",
        "the store is kept after a power cut only if it had been closed cleanly",
        DataDir._prepare_for_use,
        "self._record_use(closed=False)",
        "self._record_use(closed=True)",
    ),
    Mutation(
        "snapshot_name_not_synced",
        "a snapshot's name is durable before the log is compacted",
        DiskSnapshots._publish,
        "self._files.sync_dir(self._directory)",
        "pass",
    ),
)

RUNTIME = (
    Mutation(
        "promises_sent_before_stored",
        "Ready 2: messages that promise durability are sent once it is reached",
        ReadyLoop._process,
        "self._storing.append((ready.number, list(ready.messages_after_stored), self._now))",
        "self.send(ready.messages_after_stored)\n        self._storing.append((ready.number, [], self._now))",
    ),
    Mutation(
        "late_promises_do_not_wait",
        "promises of a Ready without entries wait for those before it",
        ReadyLoop._process,
        "self._storing[-1][1].extend(ready.messages_after_stored)",
        "self.send(ready.messages_after_stored)",
    ),
    Mutation(
        "log_not_reset_at_installation",
        "5.1: a log that a snapshot replaces begins after the snapshot",
        ReadyLoop._process,
        "self.storage.append(ready.hard_state, ready.entries, self._stored, base)",
        "self.storage.append(ready.hard_state, ready.entries if base is None else (), self._stored)",
    ),
    Mutation(
        "read_answered_before_applied",
        "6.4: a read waits until its index is applied",
        Reads.applied,
        "ready = [item for item in self._confirmed if item[0] <= index]\n    "
        "self._confirmed = [item for item in self._confirmed if item[0] > index]",
        "ready, self._confirmed = self._confirmed, []",
    ),
    Mutation(
        "read_served_while_the_leader_is_unknown",
        "6.4: without a leader a read waits",
        Reads.ask,
        "except NotLeader, Busy:\n        return",
        "except NotLeader, Busy:\n        waiting, self.queued = self.queued, []\n        "
        "for waiter in waiting:\n            self._finish(waiter, None)\n        return",
    ),
    Mutation(
        "sent_again_in_the_same_term",
        "a command sent in a term may still be appended in that term: it is sent again only in a later one",
        Proposals._lost_before,
        "if 0 < bundle.sent_in < term",
        "if 0 < bundle.sent_in <= term",
    ),
    Mutation(
        "sent_again_over_a_snapshot",
        "a command that a snapshot may include is not sent again: its outcome is unknown",
        Proposals.skipped,
        'self._fail(tag, partial(OutcomeUnknown, "a snapshot may include the command"))',
        "bundle.sent_in = _QUEUED\n            self.queued.appendleft(tag)",
    ),
    Mutation(
        "timeout_taken_for_a_failure",
        "a client that times out after its command was sent does not know the outcome",
        Proposals._expire,
        "sent = bundle.sent_in != _QUEUED",
        "sent = False",
    ),
    Mutation(
        "neighbours_result",
        "each caller gets the result of its own command",
        Proposals.applied,
        "results[place : place + len(bundle.commands)]",
        "results[: len(bundle.commands)]",
    ),
    Mutation(
        "compacted_ahead_of_the_snapshot",
        "the log is compacted only up to the index of a durable snapshot",
        SnapshotWriter._written,
        "self.log_storage.compact(self._cut(stored.snapshot.index))",
        "self.log_storage.compact(self.raft.applied_index)",
    ),
    Mutation(
        "compacted_before_the_snapshot",
        "the log is compacted after the snapshot is durable, not before it is written",
        SnapshotWriter.take,
        "snapshot = self.raft.snapshots.describe(index)",
        "snapshot = self.raft.snapshots.describe(index)\n    self.log_storage.compact(index)",
    ),
    Mutation(
        "snapshot_index_off_by_one",
        "a snapshot has the index of the last entry that it includes",
        SnapshotWriter.take,
        "snapshot = self.raft.snapshots.describe(index)",
        "snapshot = self.raft.snapshots.describe(max(index - 1, self.raft.log.base_index))",
    ),
    Mutation(
        "snapshot_not_installed_at_start",
        "a state machine that is older than the log's first entry is restored from the snapshot first",
        replica_recovery.recover,
        "if index < start.base.index or index == 0:",
        "if False:",
    ),
    Mutation(
        "state_not_replaced_at_installation",
        "5.1: installing a snapshot replaces the state",
        SnapshotFetcher.install,
        "self.machine.install(prepared[1], snapshot.index)",
        "pass",
    ),
)

KV = (
    Mutation(
        "applied_index_not_stored",
        "the applied index is written in the transaction of the batch",
        Store._write,
        "state.State(applied_index,",
        "state.State(self.applied_index,",
    ),
    Mutation(
        "revision_not_stored",
        "the revision is written in the transaction of the batch",
        Store._write,
        "writer.revision, writer.compacted)",
        "self.revision, writer.compacted)",
    ),
    Mutation(
        "reads_from_an_old_transaction",
        "a read sees everything that was applied before it",
        Store._transact,
        "self._drop_reader()\n    self._reserved",
        "self._reserved",
    ),
    Mutation(
        "revision_not_advanced_by_deletion",
        "a deletion of an existing key advances the revision",
        Writer._delete,
        "self.sub = first + len(found)",
        "pass",
    ),
    Mutation(
        "version_goes_on_after_deletion",
        "a key that is created again starts with version 1 and a new create revision",
        Writer.put,
        "if old_version:",
        "if True:",
    ),
    Mutation(
        "deleted_key_still_read",
        "a deleted key does not exist",
        Index.current,
        "return None if entry is None or is_deletion(entry) else entry",
        "return entry",
    ),
    Mutation(
        "swapped_whatever_was_there",
        "a transaction puts only if its comparisons hold",
        txn._holds,
        "if not _compare_holds(index, compare, at_most, bytes_max):",
        "if False:",
    ),
)

MACHINE = (
    Mutation(
        "snapshot_without_sessions",
        "6.3: sessions are part of the state",
        Sessions.records,
        "sorted(self._sessions.items())",
        "()",
    ),
    Mutation(
        "sessions_not_restored",
        "6.3: a restored member knows the sessions",
        StateReader._decoded,
        "Sessions.from_records(stored.now, stored.sessions)",
        "Sessions()",
    ),
    Mutation(
        "command_executed_again",
        "6.3: a repeated command is answered but not executed",
        Dispatcher._apply_in_session,
        "if known is not None:",
        "if known is not None:\n        sessions._sessions[id_].outcomes.pop(serial)\n    if False:",
    ),
    Mutation(
        "outcome_forgotten_too_soon",
        "6.3: an outcome is kept until the client confirms it",
        _Session.forget_below,
        "outcomes, freed = self.outcomes, 0",
        "outcomes, freed = self.outcomes, sum(\n"
        "self.outcomes.pop(each).size for each in (lowest, lowest + 1) if each in self.outcomes)",
    ),
    Mutation(
        "sessions_expire_by_the_local_clock",
        "6.3: sessions expire by the clock in the log, equally on all members",
        Dispatcher.advance,
        "adapter.sessions.advance(command.time)",
        'adapter.sessions.advance(int(__import__("asyncio").get_running_loop().time() * 1000))',
    ),
    Mutation(
        "use_does_not_keep_alive",
        "6.3: a command counts as a use of its session",
        Sessions.enter,
        "session.used = self.now",
        "pass",
    ),
)

RETURN = (
    Planted(
        Mutation(
            "lost_member_returns_with_its_old_id",
            "3.8: a member that has lost its data has forgotten its votes, so it returns with a new ID",
            rules.answer_join,
            "if not (seat.votes or join.lost or was_chosen or seat.has_started):",
            "if True:",
        ),
        "node",
        has("lose_data"),
        also=(_ANY_AGE,),
    ),
    Planted(
        Mutation(
            "founder_without_data_takes_part",
            "an initial member without data takes part only if the others confirm that it is new",
            Vetting.begin,
            "and self._record.unconfirmed:",
            "and False:",
        ),
        "node",
        has("lose_data"),
        also=(_ANY_AGE,),
    ),
    Planted(
        Mutation(
            "old_copy_compared_by_term_only",
            "in the same term, a log never becomes shorter than what it has acknowledged",
            rules.is_stale,
            "if own.term != mark.term:",
            "if True:",
        ),
        "node",
        has("old_copy"),
    ),
    Planted(
        Mutation(
            "votes_before_it_has_caught_up",
            "4.2.1: a new member votes once it has caught up",
            reconfiguration.advance,
            "if _keeps_up(raft, node_id)",
            "",
        ),
        "raft",
        has("change"),
    ),
    Planted(
        Mutation(
            "seat_taken_before_the_successor_has_caught_up",
            "a successor takes the seat of its predecessor once it has caught up",
            JoinHandler._replace,
            "await self._member.change_membership(change)",
            "await self._member.change_membership(change)\n        "
            "await self._member.change_membership(Change(promote=(change.add[0].id,), remove=(lost.id,)))",
        ),
        "node",
        has("lose_data"),
        also=(
            Mutation(
                "promoted_at_any_time",
                "4.2.1: only a learner that has caught up can be promoted",
                reconfiguration._next_configuration,
                "_keeps_up(raft, learner)",
                "True",
            ),
        ),
    ),
    Planted(
        Mutation(
            "damaged_log_kept_for_the_successor",
            "nothing of the lost data remains: the log may have entries that were never committed",
            quarantine.move_to_quarantine,
            "in _data(files, directory):",
            'in _data(files, directory, ("kv", "")):',
        ),
        "storage",
        has("rot"),
        also=(
            Mutation(
                "log_without_identity_accepted",
                "a log belongs to the member that wrote it",
                DataDir._check_identity,
                "if _has_log(self.path, self._files):",
                "if False:",
            ),
        ),
    ),
)
"""Members that return after they have lost their data."""

_POWER = has("power")
_NEEDS: dict[str, Needs] = {
    "torn_record_read_as_valid": _POWER,
    "damaged_last_record_taken_for_torn": has("rot"),
    "unsynced_tail_counts_after_restart": _POWER,
    "store_kept_after_power_loss": _POWER,
    "clean_end_claimed_at_the_start": _POWER,
    "sync_error_ignored": has("sync_error"),
    "version_goes_on_after_deletion": runs("kv"),
    "deleted_key_still_read": runs("kv"),
    "swapped_whatever_was_there": runs("kv"),
    **dict.fromkeys((mutation.name for mutation in MACHINE), runs("sessions")),
}

REPLICA = (
    tuple(
        Planted(mutation, part, _NEEDS.get(mutation.name))
        for part, mutations in (("storage", STORAGE), ("replica", RUNTIME), ("kv", KV), ("machine", MACHINE))
        for mutation in mutations
    )
    + RETURN
)
