"""Bugs planted in the store's transactions, leases, compaction, access control, alarms and watches."""

from oarlock.raft.cluster_clock import ClusterClock
from oarlock.runtime.proposals import Proposals
from oarlock.server.api.unlogged_renewals import UnloggedRenewals
from oarlock.server.api.watching.hub import WatchHub
from oarlock.server.kv import ranges
from oarlock.server.kv.apply import alarms, auth, compaction, leases, txn
from oarlock.server.kv.apply.writer import Writer
from oarlock.server.kv.auth.permissions import AccessChecker
from oarlock.server.kv.file import defragmentation
from oarlock.server.kv.lease_table import Leases
from oarlock.server.kv.store import Store
from tests.raft.mutation import Mutation
from tests.sim.planting import Plan, Planted, runs

_MUTATIONS = (
    Mutation(
        "transaction_half_applied",
        "a transaction executes its whole branch",
        txn._do,
        "in branch.operations:",
        "in branch.operations[:-1]:",
    ),
    Mutation(
        "transaction_fails_half_way",
        "everything that could fail is checked before any change is made",
        txn._check,
        "if operation.lease:",
        "if False:",
    ),
    Mutation(
        "lease_renewed_in_memory_only",
        "a renewal is part of the replicated state",
        Leases.renew,
        "put(key, _record.pack(ttl, time + 1000 * ttl, filed))",
        "pass",
    ),
    Mutation(
        "lease_ended_before_its_time",
        "a lease expires when its time is up, whatever leases the leader names",
        leases._expire,
        "if lease.deadline > writer.time:",
        "if False:",
    ),
    Mutation(
        "lease_ended_by_the_local_clock",
        "leases expire by the clock in the log, equally on all members",
        leases._expire,
        "if lease.deadline > writer.time:",
        'if lease.deadline > 1000 * __import__("asyncio").get_running_loop().time():',
    ),
    Mutation(
        "renewed_lease_never_looked_at_again",
        "a lease that is not renewed expires",
        Leases.reschedule,
        'self._txn.put(_due.pack(deadline, lease_id), b"", db=self._due)',
        "pass",
    ),
    Mutation(
        "keys_outlive_their_lease",
        "the keys of a lease are deleted with it",
        leases._end,
        "writer.delete(pairs)",
        "pass",
    ),
    Mutation(
        "overwritten_key_ends_with_the_old_lease",
        "a key belongs to the lease of its last put",
        Writer.put,
        "if before.lease != lease:",
        "if False:",
    ),
    Mutation(
        "removal_takes_the_newest",
        "compaction removes only records that a later change supersedes",
        compaction._remove_invisible,
        "if index.next_dup():",
        "if True:",
    ),
    Mutation(
        "removal_goes_too_far",
        "compaction keeps everything that can still be read",
        compaction.remove,
        "revision_key(compact_revision + 1, 0)",
        "revision_key(compact_revision + 3, 0)",
    ),
    Mutation(
        "removal_leaves_half_a_transaction",
        "a removal continues where it stopped, even in the middle of a revision",
        compaction.remove,
        "_progress.pack(main, sub + 1, compact_revision)",
        "_progress.pack(main + 1, 0, compact_revision)",
    ),
    Mutation(
        "tidying_keeps_the_oldest",
        "no record is lost when records are packed more densely",
        defragmentation.defragment,
        "found[key] = [bytes(entry) for entry in cursor.iternext_dup()]",
        "found[key] = [bytes(entry) for entry in cursor.iternext_dup()][-1:]",
    ),
    Mutation(
        "compaction_forgotten",
        "a store that is opened, or was received as a snapshot, knows its compacted revision",
        Store._attach,
        "self.revision, self.compact_revision = reached",
        "self.revision, self.compact_revision = reached[:2] + (-1,)",
    ),
    Mutation(
        "old_revision_read_as_now",
        "a read at a revision sees the store as it was",
        ranges.read,
        "at = request.revision if 0 < request.revision < revision else 0",
        "at = 0",
    ),
)

_RIGHTS = (
    Mutation(
        "rights_as_when_it_was_asked",
        "a user authenticated before a change of users or roles must authenticate again",
        AccessChecker._current_permissions,
        "if self._caller.revision < self._auth.revision:",
        "if False:",
    ),
    Mutation(
        "rights_remembered_over_a_change",
        "permissions are determined again when users or roles have changed",
        Writer.auth_changed,
        "self.auth = Auth.of(self.accounts)",
        "self.auth = self.auth or Auth.of(self.accounts)",
    ),
    Mutation(
        "everybody_may_after_a_restart",
        "a store that is opened, or was received as a snapshot, knows whether access control is on",
        Store._attach,
        "self.auth = Auth.of(AuthTables(txn, self._tables.auth))",
        "self.auth = None",
    ),
    Mutation(
        "deleted_role_comes_back_with_its_users",
        "a deleted role is taken from its users, even if a new one gets the same name",
        auth.delete_role,
        "user.roles.remove(request.role)",
        "pass",
    ),
)

_ALARMS = (
    Mutation(
        "leases_end_in_a_corrupt_cluster",
        "while any member is corrupt nothing changes, not even by the cluster itself",
        alarms.check,
        "isinstance(request, _CHANGING)",
        "isinstance(request, _CHANGING[:-1])",
    ),
)

_WATCHES = (
    Mutation(
        "watch_misses_what_a_snapshot_brings",
        "watchers receive the events in between when a snapshot replaces the store",
        WatchHub.replaced,
        "if watcher.next_revision <= self._revision:",
        "if False:",
    ),
    Mutation(
        "watch_misses_the_latest_revision",
        "a watch from a past revision receives the events since then",
        WatchHub.add,
        "if watcher.next_revision <= self.revision:",
        "if watcher.next_revision < self.revision:",
    ),
    Mutation(
        "deletion_removed_where_a_watch_may_begin",
        "a watch may begin at the compacted revision itself",
        compaction._remove_invisible,
        "main < compact_revision",
        "main <= compact_revision",
    ),
)

_UNLOGGED = (
    Mutation(
        "lease_renewed_without_a_round",
        "a leader renews a lease only after a quorum has confirmed it",
        UnloggedRenewals.renew,
        "self._replica.read_barrier(partial(self._confirmed, term, lease_ids, on_done), timeout)",
        "self._confirmed(term, lease_ids, on_done, None)",
    ),
    Mutation(
        "new_leader_takes_the_old_remaining_time",
        "a new leader gives each lease its full time",
        UnloggedRenewals._deadline,
        "self._renewed.get(lease.id, self._since)",
        "self._renewed.get(lease.id, 0)",
    ),
    Mutation(
        "expiry_repeated_in_a_later_term",
        "a lease ends only in the term in which the leader decided that",
        Proposals._next_batch,
        "if bundle.only_in != ANY and bundle.only_in != term:",
        "if False:",
    ),
    Mutation(
        "renewal_overtakes_the_expiry",
        "a lease that a command in progress may end is renewed through the log",
        UnloggedRenewals._renew,
        "if lease_id in self._ending:",
        "if False:",
    ),
    Mutation(
        "lease_expired_by_the_leaders_clock",
        "a leader compares deadlines with the time in the log",
        UnloggedRenewals._poll,
        "now = await self._now(term)",
        "now = self._replica.cluster_time",
    ),
)

_CLOCK = Mutation(
    "clock_runs_while_nobody_leads",
    "an outage, in which no client can renew a lease or session, does not shorten its time",
    ClusterClock.resume,
    "self._known_at += max(0.0, now - max(self.led_at, self._known_at))",
    "pass",
)


def _renews_unlogged(plan: Plan) -> bool:
    return plan.parameters.workload == "etcd" and plan.parameters.unlogged_renewals


ETCD = (
    *(Planted(mutation, "kv", runs("etcd")) for mutation in (*_MUTATIONS, *_RIGHTS, *_ALARMS)),
    *(Planted(mutation, "etcd", runs("etcd")) for mutation in _WATCHES),
    *(Planted(mutation, "etcd", _renews_unlogged) for mutation in _UNLOGGED),
    Planted(_CLOCK, "raft"),
)
