"""Gives new members their IDs, and replaces members that cannot use their data.

`oarlock.runtime.replacement` explains how a member rejoins with a new ID. The rejoining member chooses its
new ID itself, and retries until the cluster has accepted that ID. A request to rejoin is therefore
idempotent, whichever member handles it. `oarlock.node.quarantine` explains what happens to the member's old
data.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from msgspec.structs import replace

from oarlock.errors import ChangeRefused, RequestError, Stopped, UsageError
from oarlock.host.advice import wording
from oarlock.node import rules, self_adding
from oarlock.node.rules import JoinVerdict, Seat
from oarlock.node.self_adding import Callers, has_added_itself
from oarlock.raft.types import Change, Configuration, Member
from oarlock.runtime.replacement import add_replacement, predecessors
from oarlock.runtime.runtime import Runtime
from oarlock.transport.joining import STARTING, AddressTaken, RetryLater, SecretsDiffer, member_for
from oarlock.wire.handshake import HelloRejected, History, Join, JoinResponse, RejectionCode

_log = logging.getLogger("oarlock.node")

RETRY_SECONDS = 30.0
"""How long a new member retries while no member is reachable: the network may not be up yet."""
REJECTED_SECONDS = 2.0
"""How long a new member retries a rejected join request, because the peer's membership may be stale."""
_PAUSE_SECONDS = 0.2

_CHECKS_MAX = 64
"""Maximum number of concurrent first-time joins."""
_NO_MAJORITY_IN_MEMORY = (
    "there is no leader. If a majority of these members without disks has restarted, nobody knows what the "
    "cluster has acknowledged: restart the remaining members too, and it begins again with an empty state"
)


async def retry_join(
    ask: Callable[[], Awaitable[JoinResponse]], on_wait: Callable[[str], None], *, forever: bool
) -> JoinResponse:
    """Retry a join request until a member accepts it.

    There is no timeout while the cluster is replacing this member, because the membership change has to wait
    for a quorum.

    Args:
        ask: sends the request to each known member once: see `ask_to_join`.
        on_wait: called with the reason after each attempt that reached nobody, or is retried indefinitely.
        forever: whether to retry indefinitely even if the members reject the request or are unreachable.

    Raises:
        UsageError: the members are unreachable, do not know this member, or reject it.
    """
    clock = asyncio.get_running_loop().time
    began = clock()
    refused_since: float | None = None
    while True:
        try:
            return await ask()
        except (UsageError, ConnectionError) as error:
            refused = isinstance(error, UsageError)
            refused_since = (clock() if refused_since is None else refused_since) if refused else None
            # The peers may take a while to detect that a host has lost power.
            limit = RETRY_SECONDS if isinstance(error, AddressTaken) else REJECTED_SECONDS
            if forever or isinstance(error, RetryLater):
                on_wait(str(error))
            elif refused_since is not None and clock() - refused_since > limit:
                raise
            elif not refused and clock() - began > RETRY_SECONDS:
                # A member that has another secret is running, and the error already names the way out.
                is_running = isinstance(error, SecretsDiffer)
                advice = "" if is_running else ". Give the peer URL of a member that is running"
                raise UsageError(f"{error}{advice}") from error
            elif not refused:
                on_wait(str(error))
        await asyncio.sleep(_PAUSE_SECONDS)


class JoinHandler:
    """Handles the join requests that one member receives.

    Args:
        member: the running member.
        has_started: returns whether this learner has run before, in which case it has lost its data.
        history: returns the member's history, which is included in each join response.
        callers: who can send requests.
        in_memory: whether the member has no disk.
        token: the cluster token, if the member knows it.
    """

    def __init__(
        self,
        member: Runtime,
        has_started: Callable[[Member], bool],
        history: Callable[[], History],
        callers: Callers = Callers.ANYONE,
        *,
        in_memory: bool = False,
        token: str = "",
    ) -> None:
        self._token = token
        self._callers = callers
        self._in_memory = in_memory
        self._history = history
        self._member = member
        self._has_started = has_started
        self._replacing: asyncio.Task[None] | None = None
        self._adding: asyncio.Task[None] | None = None
        self._closed = False
        self._problem = ""
        """Why the latest replacement failed."""
        self._add_problem = ""
        """Why the latest newcomer was not added."""
        self._checks: dict[Join, asyncio.Task[bool]] = {}
        """The pending read barrier for each server that joins for the first time: see
        `_is_up_to_date`."""

    def answer(self, join: Join) -> JoinResponse | HelloRejected:
        """Reply to a join request with the IDs that the joining server must use, or with a rejection."""
        configuration, history = self._member.committed_configuration, self._history()
        if self._closed or not configuration.voters:
            return STARTING
        if join.newcomer and self._member.removed.done():
            return HelloRejected("it is no longer in the cluster: give `join` the address of another member")
        if not rules.may_replace(history, join.history):
            return HelloRejected(
                "the server's data belongs to another history. To replace that data anyway, stop "
                "the server and run `oarlock member replace`, which loses the writes that only it has",
                RejectionCode.HISTORY,
            )
        if join.token and self._token not in ("", join.token):
            return HelloRejected(
                f"its cluster has the token {self._token[:100]!r}, not {join.token[:100]!r}: correct `join`, "
                "or `cluster_token`",
                RejectionCode.TOKEN,
            )
        found = configuration.member(join.successor) or self._member_for(configuration, join)
        if isinstance(found, Member):
            return self._answer_member(configuration, join, found)
        is_new = rules.answer_join(join, None, configuration.removed) is JoinVerdict.ADD
        if found.code == RejectionCode.NO_MEMBER and is_new:
            return self._answer_newcomer(configuration, join)
        return found

    def _member_for(self, configuration: Configuration, join: Join) -> Member | HelloRejected:
        """Return the member to which a request refers, with the caller's address if its name counts."""
        found = member_for(configuration, join)
        is_valid = isinstance(found, Member) or found.code == RejectionCode.NO_MEMBER
        if not (join.by_name and join.name and join.peer_urls and is_valid):
            return found
        if not self_adding.is_trusted(configuration, join.peer_urls, self._callers):
            return found
        if isinstance(found, Member) and found.name != join.name:
            return self._free_address(found)
        named = next((each for each in configuration.members if each.name == join.name), None)
        if named is None:
            return found
        if named.id != join.newcomer and self._is_running(named):
            why = f"member {named.label} is running at {', '.join(named.peer_urls)}: choose another name"
            return HelloRejected(why, RejectionCode.RUNNING)
        return replace(named, peer_urls=join.peer_urls)

    def _is_running(self, member: Member) -> bool:
        return member.id == self._member.node_id or self._member.is_connected(member.id)

    def _absent_voters(self) -> str:
        configuration = self._member.configuration
        voters = [each for each in configuration.members if configuration.is_voter(each.id)]
        absent = ", ".join(each.label for each in voters if not self._is_running(each))
        return f" (not reachable: {absent})" if absent else ""

    def _free_address(self, holder: Member) -> HelloRejected:
        """Start to take an address from a member that is down. It records another one if it returns."""
        if self._is_running(holder):
            return HelloRejected(f"member {holder.label} with this address is running", RejectionCode.RUNNING)

        async def free(index: int) -> None:
            change = Change(update=(replace(holder, peer_urls=()),), expected_index=index)
            with suppress(RequestError):  # The caller asks again.
                await self._member.change_membership(change)

        if self._adding is None or self._adding.done():
            self._adding = asyncio.create_task(free(self._member.committed_configuration_index))
        return HelloRejected(f"member {holder.label} had this address before", RejectionCode.BUSY)

    def _answer_member(
        self, configuration: Configuration, join: Join, found: Member
    ) -> JoinResponse | HelloRejected:
        seat = Seat(
            found,
            votes=configuration.is_voter(found.id),
            has_added_itself=has_added_itself(found.id),
            replaces_another=bool(predecessors(configuration, found.id)),
            has_started=self._has_started(found),
            is_connected=self._member.is_connected(found.id),
        )
        name = found.label or f"{found.id:x}"
        match rules.answer_join(join, seat):
            case JoinVerdict.ADMIT_IF_CURRENT if not self._is_up_to_date(join):
                return HelloRejected("this member is checking with the leader", RejectionCode.BUSY)
            case JoinVerdict.ADMIT | JoinVerdict.ADMIT_IF_CURRENT:
                history = replace(self._history(), landmarks=())
                return JoinResponse(history.cluster_id, found.id, configuration.members, history, self._token)
            case JoinVerdict.URL_TAKEN:
                return HelloRejected(
                    f"the peer URL is in use by member {name}: choose another URL, or `remove` that "
                    "member first"
                )
            case JoinVerdict.STARTED_BEFORE:
                return HelloRejected(
                    f"member {name} ({found.id:x}) was started before, and cannot return with its ID after "
                    f"the loss of its data: remove it with {wording().remove_member}, then add it again"
                )
            case JoinVerdict.RUNNING:
                return HelloRejected(
                    f"member {name} with this address is running: does another server have the same "
                    "peer URL?",
                    RejectionCode.RUNNING,
                )
        successor = rules.successor(join, seat)
        if successor in configuration.removed:  # A late request of the caller's previous process can do that.
            return HelloRejected(f"the ID {successor:x} was removed: use a new ID", RejectionCode.REMOVED)
        self._begin(configuration, found, replace(join, successor=successor))
        why = f": {problem}" if (problem := self.deadlock() or self._problem) else ""
        return HelloRejected(f"{name} has lost its data and is being replaced{why}", RejectionCode.LATER)

    def deadlock(self) -> str:
        """Return the way out if this member has no disk, and has to replace a peer without a leader."""
        is_replacing = self._replacing is not None and not self._replacing.done()
        return (
            _NO_MAJORITY_IN_MEMORY if self._in_memory and is_replacing and not self._member.leader_id else ""
        )

    async def close(self) -> None:
        """Stop replacing members. Idempotent."""
        self._closed = True  # the transport is closed later, and may still deliver requests
        for task in filter(None, (self._replacing, self._adding, *self._checks.values())):
            task.cancel()
            await asyncio.wait([task])

    def _answer_newcomer(self, configuration: Configuration, join: Join) -> HelloRejected:
        """Start to add a server, if it may add itself. It gets its IDs when it asks again."""
        if reason := self_adding.refusal(configuration, join, self._callers):
            return HelloRejected(reason)
        if self._adding is None or self._adding.done():  # one at a time
            newcomer = Member(join.newcomer, join.name, join.peer_urls)
            self._adding = asyncio.get_running_loop().create_task(self._add(newcomer))
        why = f"cannot be added yet: {self._add_problem}" if self._add_problem else "is being added"
        return HelloRejected(f"the new member {why}", RejectionCode.BUSY)

    async def _add(self, newcomer: Member) -> None:
        try:
            await self._member.change_membership(Change(add=(newcomer,), learners=True))
        except ChangeRefused as refusal:
            _log.debug("member %s was not added: %s", newcomer.label, refusal)  # another member was faster
        except RequestError as error:
            is_new = self._member.first_start_obstacle()
            self._add_problem = (
                f"a new cluster first needs its initial members{self._absent_voters()}"
                if is_new
                else f"{error}. A majority of the voters must be running{self._absent_voters()}"
            )
        else:
            self._add_problem = ""
            _log.info("member %s (%x) has added itself", newcomer.label, newcomer.id)

    def _is_up_to_date(self, join: Join) -> bool:
        """Return whether this member has applied all entries committed before the first join request arrived.

        A member with a stale configuration could mistake a voter that lost its data for a new learner.
        """
        if join in self._checks and self._checks[join].done() and self._checks.pop(join).result():
            return True
        if join not in self._checks:
            if len(self._checks) == _CHECKS_MAX:
                self._checks.pop(next(iter(self._checks))).cancel()
            self._checks[join] = asyncio.get_running_loop().create_task(self._read_barrier())
        return False

    async def _read_barrier(self) -> bool:
        try:
            await self._member.configuration_barrier()
        except RequestError:
            return False
        return True

    def _begin(self, configuration: Configuration, lost: Member, join: Join) -> None:
        if self._replacing is not None and not self._replacing.done():
            return  # one at a time
        change = add_replacement(configuration, lost, join.successor, join.name)
        if change.remove:  # a learner is removed immediately, unless it has become a voter in the meantime
            change = replace(change, expected_index=self._member.committed_configuration_index)
        self._replacing = asyncio.get_running_loop().create_task(self._replace(lost, change))

    async def _replace(self, lost: Member, change: Change) -> None:
        try:
            await self._member.change_membership(change)
        except ChangeRefused as refusal:
            self._problem = str(refusal)  # another member may simply have been faster
        except Stopped:
            return
        except RequestError as error:
            self._problem = f"{error}. A majority of the voters must be running, not counting the lost one"
            self._problem += self._absent_voters()
        else:
            self._problem = ""
            _log.warning(
                "member %s (%x) has lost its data, and rejoins as %x", lost.label, lost.id, change.add[0].id
            )
