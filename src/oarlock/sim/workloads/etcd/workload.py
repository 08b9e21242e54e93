"""Simulates clients that use etcd's transactions, leases, compaction, watches and access control.

- *Transactions* change several keys atomically, provided that one key still has the revision that the client
  last saw.
- *Leases.* Clients grant leases and attach keys to them. The clients then renew, revoke or abandon the
  leases. Members propose the revocation of expired leases. Sometimes a member proposes to expire all leases,
  as if its clock were wrong. The store must still revoke only the leases whose TTL has elapsed.
- *Compaction* deletes old revisions, while clients read old and current ones.
- *Watches* deliver all changes from a start revision. When the member's process dies, the client resumes at
  another member: see `watches`.
- *Users and roles* are created, deleted and changed while these users have requests in flight: see the module
  `operators`.
- *Alarms.* Members raise NOSPACE themselves; now and then, operators report a member as CORRUPT.

The module `service` handles the clients' requests at the members. After the run, `checker` replays the log on
the reference model in `model`, and verifies

- that every committed command and every read has the same result as in the model. For example, no lease may
  end early, and users may only do what their permissions allow;
- that the clients' history is linearizable: responses match the log, and log order matches real time;
- that watches deliver every revision once, in order;
- that the members' consistency checks never find a difference;
- that at the end of the run, abandoned leases have expired, a compaction has freed space, and all members
  have the same data.
"""

from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from oarlock.machine import Machine
from oarlock.raft import Role
from oarlock.runtime.runtime import Runtime
from oarlock.server.kv import Store
from oarlock.sim.checks.history import HistoryVerdict, Recorder
from oarlock.sim.checks.machines import unequal
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.member import SimMember
from oarlock.sim.workloads.etcd import operators
from oarlock.sim.workloads.etcd.checker import problem_of
from oarlock.sim.workloads.etcd.renewals import Renewal
from oarlock.sim.workloads.etcd.requests import (
    Alarm,
    Change,
    Compact,
    ExpireDueLeases,
    Grant,
    Read,
    Renew,
    Response,
    Revoke,
    Txn,
    WatchAll,
)
from oarlock.sim.workloads.etcd.service import (
    Request,
    ServedRead,
    Service,
    ServiceRecord,
    UserRequest,
    name_of,
    store_of,
)
from oarlock.sim.workloads.etcd.users import ROOT
from oarlock.sim.workloads.etcd.watches import Watch
from oarlock.sim.workloads.kv import MAP_BYTES
from oarlock.sim.workloads.workload import Client, MemberResponse, RequestFailed

EVERYTHING = Read("k", "l")
"""Reads all keys: k0, k1, …"""

_SHARES = {
    "change": 40,
    "lease": 18,
    "end": 5,
    "compact": 3,
    "watch": 5,
    "past": 10,
    "read": 12,
    "operate": 7,
}
"""The mix of client requests, in percent."""
_SHARES_UNLOGGED = {**_SHARES, "lease": 60, "end": 0}
"""The mix of client requests in runs where lease renewals bypass the Raft log."""


class EtcdWorkload:
    """Simulates clients that use etcd's transactions, leases and more, and checks their responses.

    Implements `oarlock.sim.workloads.workload.Workload`.
    """

    def __init__(self) -> None:
        self._serial = 0
        self._revision = 1
        """The latest revision that a client has seen."""
        self._needs_compaction = False
        """Whether a request failed with NOSPACE, so that a compaction is needed."""
        self._held: dict[int, int] = {}
        """The lease that each client currently uses."""
        self._left: deque[int] = deque(maxlen=30)
        """Abandoned leases.

        If renewals bypass the Raft log, clients sometimes renew a lease that is about to expire.
        """
        self._services: dict[str, Service] = {}
        """By process name."""
        self._evidence = ServiceRecord()
        self._watching: dict[int, Watch] = {}
        """The latest watch of each client."""

    def make_machine(self, directory: Path) -> Machine:
        store = Store.open(directory, map_bytes=MAP_BYTES)
        # Make the expiry of a lease with two keys a large command, which runs in a worker thread.
        store.inline_keys_max = 1
        return store

    def member_started(self, member: SimMember) -> None:
        """Start the member's services, whose background work must not depend on a client's request."""
        if member.runtime is not None:
            self._services[name_of(member)] = Service(member, member.runtime, self._evidence)

    def serve(
        self,
        member: SimMember,
        runtime: Runtime,
        request: UserRequest,
        answer: Callable[[MemberResponse], None],
    ) -> None:
        self._services[name_of(member)].serve(request, answer)

    # ---- Client side

    async def client(self, client: Client) -> None:
        if client.number == 0:
            for change in operators.SETUP:
                await self._repeat_until_answered(client, change)
        while not client.stopping:
            await client.think()
            request = self._draw(client)
            target = self._leader(client) if isinstance(request, Renew) else None
            await self._ask(client, request, target, user=operators.who_asks(client.random))
            if isinstance(request, Alarm):  # other changes are rejected until the alarm is cleared
                await self._repeat_until_answered(client, msgspec.structs.replace(request, active=False))

    async def _repeat_until_answered(self, client: Client, change: Change) -> None:
        while await self._ask(client, change) is None and not client.stopping:
            await client.think()

    def _draw(self, client: Client) -> Request:
        rng = client.random
        if self._needs_compaction and rng.random() < 0.3:
            self._needs_compaction = False
            return Compact(self._revision)
        shares = _SHARES_UNLOGGED if client.parameters.unlogged_renewals else _SHARES
        match rng.choices([*shares], [*shares.values()])[0]:
            case "change":
                return self._change(client)
            case "lease":
                return self._use_lease(client)
            case "end":
                return ExpireDueLeases(early=rng.random() < 0.5)
            case "compact":
                return Compact(max(self._revision - rng.choice((0, 20, 40, 80)), 1))
            case "watch":
                return self._watch(client)
            case "operate":
                return operators.draw(client.random)
            case "past":
                revision = max(self._revision - rng.randrange(-1, 60), 1)
                return Read("k", "l", revision, linearizable=rng.random() < 0.5)
        return EVERYTHING

    def _change(self, client: Client) -> Txn:
        """Put two keys and delete a third, if the first key is unchanged since this client last saw it."""
        first, second, third = client.random.sample([f"k{n}" for n in range(client.parameters.keys + 2)], 3)
        lease = self._held.get(client.number, 0) if client.random.random() < 0.7 else 0
        puts = ((first, self._value()), (second, self._value()))
        large = client.random.random() < 0.4
        return Txn(((first, client.seen.get(first, 0)),), puts, (third,), lease, large)

    def _use_lease(self, client: Client) -> Grant | Renew | Revoke:
        lease, dice = self._held.get(client.number), client.random.random()
        if client.parameters.unlogged_renewals and self._left and dice > 0.6:
            return Renew(client.random.choice(self._left))
        if lease is None or dice < 0.2:  # the previous lease is no longer renewed
            self._left.extend([lease] if lease else [])
            self._serial += 1
            self._held[client.number] = self._serial
            return Grant(self._serial, client.random.choice((1, 2, 3)))
        return Revoke(lease) if dice < 0.3 else Renew(lease)

    def _leader(self, client: Client) -> str | None:
        """Return a member in the leader role if lease renewals bypass the Raft log; otherwise None."""
        leaders = [
            member.name
            for member in client.cluster.running()
            if member.runtime is not None and member.runtime.role is Role.LEADER
        ]
        asked = client.parameters.unlogged_renewals and leaders
        return client.random.choice(leaders) if asked else None

    def _watch(self, client: Client) -> WatchAll:
        """Open a watch that resumes the client's previous watch, or that starts at a past revision."""
        before = self._watching.get(client.number)
        if before is None or before.history_begins is not None:
            revision = max(self._revision - client.random.randrange(60), 1)
        else:
            revision = before.delivered + 1
        return WatchAll(revision, client.random.choice((0.0, 0.0, 0.3)))

    def _value(self) -> str:
        self._serial += 1
        return f"v{self._serial}"

    async def final(self, client: Client) -> None:
        """Wait until no lease or alarm is left, read all keys at every member, and let watches catch up.

        Leases expire because no client renews them, and alarms clear because compaction frees space. Only an
        operator can clear the alarm of a member that has stopped permanently.
        """
        for member in client.cluster.participants():
            while member in client.cluster.participants():  # the member may be removed in the meantime
                seen = await self._ask(client, EVERYTHING, member.name)
                if seen and not seen.leases and not seen.alarms:
                    break
                for kind, number in seen.alarms if seen else ():
                    room, clear = Compact(self._revision), Alarm(kind, number, active=False)
                    works = number in {each.id for each in client.cluster.running()}
                    await self._ask(client, room if kind == "NOSPACE" and works else clear, member.name)
                # Use only current members: removed ones may still be running, but cannot reach a leader.
                await self._ask(client, ExpireDueLeases(), member.name)
                await client.think()
        for member in client.cluster.running():
            for watch in self._evidence.watches:
                while (
                    member.runtime is not None
                    and watch.process == name_of(member)
                    and watch.history_begins is None
                    and max(watch.delivered, 1) < store_of(member).revision  # revision 1 is the empty store
                ):
                    await client.think()

    async def _ask(
        self, client: Client, request: Request, target: str | None = None, user: str = ROOT
    ) -> Any:
        """Send a request, and return its response or None."""
        text, reads = f"{user}: {request}", isinstance(request, Read | ExpireDueLeases | WatchAll)
        with client.calling(text, type(request).__name__, (request,), reads=reads) as call:
            try:
                result = await client.ask(UserRequest(user, request), target=target)
            except RequestFailed as error:
                self._needs_compaction |= error.kind == "NoSpace"
                raise
            if isinstance(result, Watch):
                self._watching[client.number] = result
                client.returned(call, result, "watches", alone=True)
                return result
            answer = result.response if isinstance(result, ServedRead | Renewal) else result
            alone = isinstance(request, Read) and not request.linearizable
            client.returned(call, result, f"{answer}", alone=alone)
            self._learn(client, request, answer)
        return call.result

    def _learn(self, client: Client, request: Request, answer: Response) -> None:
        """Update the client's view of the store from a response."""
        self._revision = max(self._revision, answer.revision)
        renewed = isinstance(request, Renew) and request.lease == self._held.get(client.number)
        if answer.error == "LeaseNotFound" or (renewed and not answer.ttl):
            self._held.pop(client.number, None)
        if answer.error:
            return
        if isinstance(request, Txn) and answer.succeeded:
            client.seen.update(dict.fromkeys(request.deletes, 0))
            client.seen.update(dict.fromkeys((key for key, _ in request.puts), answer.revision))
        elif isinstance(request, Txn) or request == EVERYTHING:
            asked = client.seen if isinstance(request, Read) else [key for key, _ in request.expected]
            client.seen.update(dict.fromkeys(asked, 0))
            client.seen.update((key, pair.mod_revision) for key, pair in answer.pairs)

    def judge(self, recorder: Recorder, cluster: Cluster) -> HistoryVerdict:
        return HistoryVerdict(problem_of(self._evidence, recorder, cluster) or unequal(cluster.running()))
