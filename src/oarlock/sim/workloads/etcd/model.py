"""A reference model of etcd's store with transactions, leases and compaction, to check a simulation.

The model was written from etcd's documentation, not from `oarlock.server.kv`, so that the model does not
share the store's bugs. `KvModel` models the keys and their versions.
"""

import msgspec

from oarlock.sim.workloads.etcd.requests import (
    Alarm,
    Change,
    Compact,
    ExpireLeases,
    Grant,
    Read,
    Renew,
    RenewAll,
    Response,
    Revoke,
    Txn,
)
from oarlock.sim.workloads.etcd.users import NOBODY, AuthInfo, UserModel
from oarlock.sim.workloads.model_kv import KvModel


class Lease(msgspec.Struct, frozen=True):
    """A lease in the reference model. The attached keys are deleted when the lease expires."""

    id: int
    ttl: int
    """The number of seconds for which the lease stays alive after each renewal."""
    deadline: int
    """Expiry time on the cluster clock, in milliseconds."""


class EtcdModel(KvModel):
    """The expected contents of an etcd store after the commands that the model has executed.

    Attributes:
        compacted: the oldest revision that can be read, or 0 if nothing was compacted.
        leases: all leases, by their ID.
        alarms: all active alarms, as (alarm type, member ID) pairs.
        users: the model of the users, roles and permissions.
    """

    def __init__(self) -> None:
        super().__init__()
        self.compacted = 0
        self.leases: dict[int, Lease] = {}
        self.alarms: set[tuple[str, int]] = set()
        self.users = UserModel()

    def change(self, change: Change, time: int, who: AuthInfo = NOBODY) -> Response:
        """Execute a command; `time` is the timestamp of its log entry."""
        if problem := self._alarmed(change) or self._forbidden(change, who):
            return Response(error=problem)
        match change:
            case Txn():
                return self._transact(change)
            case Grant(lease, _) if lease in self.leases:
                return Response(error="LeaseExists")
            case Grant(lease, ttl):
                return self._renew(lease, ttl, time)
            case Renew(lease) if lease not in self.leases:
                return Response(self.revision, time=time)
            case Renew(lease):
                return self._renew(lease, self.leases[lease].ttl, time)
            case RenewAll(leases):
                first, *_ = [self.change(Renew(lease), time, who) for lease in leases]
                return first
            case Revoke(lease) if lease not in self.leases:
                return Response(error="LeaseNotFound")
            case Revoke(lease):
                self._end(lease)
                return Response(self.revision)
            case ExpireLeases(leases):
                for lease in leases:
                    if lease in self.leases and self.leases[lease].deadline <= time:
                        self._end(lease)
                return Response()
            case Compact(revision):
                if not self.compacted < revision <= self.revision:
                    return Response(error="Compacted" if revision <= self.compacted else "FutureRevision")
                self.compacted = revision
                return Response(self.revision)
            case Alarm(kind, member, active):
                (self.alarms.add if active else self.alarms.discard)((kind, member))
                return Response()
        refused = self.users.change(change, who)
        return Response(error=refused) if refused else Response(self.revision)

    def read(self, read: Read, user: str = "") -> Response:
        """Return the expected response at the current log position."""
        if refused := self.users.refuses(AuthInfo(user, self.users.revision), read=[(read.key, read.end)]):
            return Response(error=refused)
        if read.revision > self.revision:
            return Response(error="FutureRevision")
        if 0 < read.revision < self.compacted:
            return Response(error="Compacted")
        state = self.states[read.revision or self.revision]
        found = [key for key in state if key == read.key or read.key <= key < read.end]
        return Response(self.revision, pairs=tuple((key, state[key]) for key in sorted(found)))

    def changes(self, revision: int) -> list[tuple[str, str]]:
        """Return the keys that changed at a revision, each with its new value, or "" for a deletion."""
        before, after = self.states[revision - 1 : revision + 1]
        put = [(key, pair.value) for key, pair in after.items() if pair.mod_revision == revision]
        return put + [(key, "") for key in before if key not in after]

    def kept(self) -> set[tuple[int, str]]:
        """Return the revision and key of each change that survives compaction.

        Compaction keeps the latest change of each key that exists at the compacted revision, and all later
        changes.
        """
        made = {(pair.mod_revision, key) for key, pair in self.states[self.compacted].items()}
        since = range(max(self.compacted, 1), self.revision + 1)
        return made | {(revision, key) for revision in since for key, _ in self.changes(revision)}

    def _alarmed(self, change: Change) -> str:
        """Return the error with which an active alarm rejects the change, or "" if no alarm applies."""
        kinds = {kind for kind, _ in self.alarms}
        if "CORRUPT" in kinds and isinstance(change, Txn | Grant | Revoke | ExpireLeases | Compact):
            return "Corrupt"
        return "NoSpace" if "NOSPACE" in kinds and isinstance(change, Txn | Grant) else ""

    def _forbidden(self, change: Change, who: AuthInfo) -> str:
        """Return the reason why the user may not make the change, or "" if the change is permitted.

        To revoke a lease or attach a key to it, the user needs write permission for all keys of that lease.
        """
        match change:
            case Txn():
                read = [(key, "") for key, _ in change.expected]
                written = [*(key for key, _ in change.puts), *change.deletes, *self._keys_of(change.lease)]
                return self.users.refuses(who, read, [(key, "") for key in written])
            case Revoke(lease) if keys := self._keys_of(lease):
                return self.users.refuses(who, write=[(key, "") for key in keys])
        return ""

    def _keys_of(self, lease: int) -> list[str]:
        return [key for key, pair in self.states[-1].items() if lease and pair.lease == lease]

    def _transact(self, txn: Txn) -> Response:
        state = self.states[-1]
        here = {key: state[key] for key, _ in txn.expected if key in state}
        if any((here[key].mod_revision if key in here else 0) != revision for key, revision in txn.expected):
            return Response(self.revision, succeeded=False, pairs=tuple(here.items()))
        if txn.lease and txn.lease not in self.leases:
            return Response(error="LeaseNotFound")
        self.write(txn.puts, txn.deletes, txn.lease)
        return Response(self.revision)

    def _renew(self, lease: int, ttl: int, time: int) -> Response:
        self.leases[lease] = Lease(lease, ttl, time + 1000 * ttl)
        return Response(self.revision, time=time, ttl=ttl)

    def _end(self, lease: int) -> None:
        del self.leases[lease]
        self.write((), self._keys_of(lease))
