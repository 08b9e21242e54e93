"""`ClusterHandle`: the calls that a `Replica` and a `RemoteClient` have in common."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from weakref import WeakValueDictionary

import msgspec

from oarlock.errors import UsageError
from oarlock.host.concurrency.callbacks import require_blocking
from oarlock.host.concurrency.cleanups import after_cleanups
from oarlock.library.access import WRITE_SECONDS, Access
from oarlock.library.changes import StateChanges
from oarlock.library.membership import change_with_new_voters, id_of, ids_of, new_member
from oarlock.library.recipes.late_releases import stop_releasing
from oarlock.library.recipes.lease import ABANDON_SECONDS
from oarlock.library.requests import Requests
from oarlock.library.session import Session, check_session_numbers
from oarlock.machine import Machine, StateMachine
from oarlock.machine.built_in.sessions import encode_open
from oarlock.raft.types import Change

_CHANGE_SECONDS = 300.0
"""The timeout of a membership change: long enough to start new members and let them catch up."""
_in_use: WeakValueDictionary[int, StateMachine | Machine] = WeakValueDictionary()
"""The state machines in use, by `id`. If two replicas shared one, each command would be applied twice."""


def check_unused(machine: StateMachine | Machine) -> None:
    """Raise `UsageError` if a state machine already belongs to a replica or a client."""
    if _in_use.get(id(machine)) is machine:
        raise UsageError(
            "this state machine was already given to a Replica or a client: create a new one, in its initial "
            "state"
        )


def mark_used(machine: StateMachine | Machine) -> None:
    _in_use[id(machine)] = machine


class ClusterHandle[M: StateMachine | Machine](Requests[M]):
    """The API for requests, sessions, change events and administration, served by one member at a time.

    A remote client needs an admin token for the administrative calls; otherwise, they raise `UsageError`.
    """

    def __init__(self, access: Access, machine: M, timeout: float) -> None:
        super().__init__(access, machine, timeout)
        self._sessions: dict[Session[M], None] = {}
        """The open sessions, in order. They keep themselves alive."""

    async def wait_for_leader(self, timeout: float | None = None) -> None:
        """Wait until there is a leader and this member has caught up with it.

        Use this method as a readiness check. There is no need to call this method before a request, because
        requests wait for a leader themselves.

        Args:
            timeout: The timeout in seconds, which defaults to `request_timeout`.

        Raises:
            RequestTimeout: No majority could be reached in time. The error message lists the disconnected
                members, and why each is disconnected.
            Busy: This member still refused requests when the time was up, for example during a repair.
            Stopped: This member has stopped. Or its code cannot apply an entry, and it has not got a peer's
                state in time.
        """
        await self._access.wait_for_leader(self._timeout if timeout is None else timeout)

    # ---- Sessions

    async def session(self, timeout: float = 60.0) -> Session[M]:
        """Open a client session, which executes each command exactly once (dissertation 6.3).

        Args:
            timeout: Seconds of inactivity after which the session expires, from a millisecond to a day. The
                session keeps itself alive while this replica runs.

        Raises:
            RequestTimeout: No majority could be reached in time.
            Busy: There are too many sessions.
            Stopped: This member has stopped.
            UsageError: The timeout is invalid.
        """
        id_ = await self._access.send(encode_open(round(timeout * 1000)), self._timeout)
        return self._make_session(msgspec.msgpack.decode(id_, type=int), 1, timeout)

    def resume_session(self, id_: int, next_serial: int, timeout: float = 60.0) -> Session[M]:
        """Resume a session that was opened by another member or by an earlier process.

        Args:
            id_: The session's `id`.
            next_serial: The session's `next_serial`. If the last command got no response, pass that command's
                serial number and submit the command again. The command is still executed at most once.
            timeout: The timeout with which the session was opened.
        """
        check_session_numbers(id_, next_serial)
        self._access.check()
        return self._make_session(id_, next_serial, timeout)

    # ---- Events

    def changes(self, *, after: int | None = None) -> StateChanges:
        """Iterate over the state changes on this member.

        Each event covers all changes since the previous one, so a slow reader gets fewer events. The commands
        that the member replays on startup are reported, too.

        Args:
            after: The `index` of an earlier event, possibly from another run or member, to resume from. With
                ``after=0``, the first event arrives immediately if any command has ever been applied. With
                ``after=None``, only changes after this call are reported. If the member runs in another
                process, changes from up to a second before the call may be reported as well.

        Raises:
            Stopped: This member has stopped. The iterator can also raise `Stopped`.

        Example::

            async for change in replica.changes(after=0):
                show(await replica.query(Inventory.left, "oar"))
        """
        return StateChanges(
            self._access.next_change,
            self._access.applied_index() if after is None else after,
            self._access.restores,
        )

    # ---- Administration

    async def snapshot(self, timeout: float = WRITE_SECONDS) -> int:
        """Write a snapshot that includes every command acknowledged so far, and return its index.

        Raises:
            StorageError: The snapshot cannot be written, or would not restore the state.
            UsageError: The state machine has no `snapshot` and `restore`.
            RequestTimeout, Stopped: See `query`.
        """
        return await self._access.snapshot(None, timeout)

    async def upgrade(self) -> int:
        """Upgrade the cluster to the `version` of this member's state machine; return the active version.

        With ``auto_upgrade=True``, the cluster does that by itself. After the upgrade, members with an older
        version of the state machine refuse to start.

        Raises:
            WrongVersion: A member does not have that version, or is down. The message names it.
            RequestTimeout, Stopped: See `submit`.
        """
        return await self._access.upgrade(self._timeout)

    async def add_member(self, name: str, peer_url: str, *, learner: bool = False) -> int:
        """Add a member to the cluster. Afterwards, start the new member with `join` and the same `peer_url`.

        The new member starts as a learner, and becomes a voter automatically once it has caught up, so that
        it never delays commits (dissertation 4.2.1).

        Args:
            name: The name of the new member, which must be unique.
            peer_url: The URL at which the others will reach the new member.
            learner: Whether the new member stays a learner until `promote` is called.

        Returns:
            The ID of the new member.

        Raises:
            ChangeRefused: The change is not allowed. `reason` says why.
            RequestTimeout: There was no response in time. `outcome_unknown` says whether the change may still
                be made.
            Stopped: This member has stopped.
        """
        member = new_member(name, peer_url)
        await self._access.change_membership(Change(add=(member,), learners=learner), self._timeout)
        return member.id

    async def promote(self, who: str | int) -> None:
        """Promote a learner, given by name or ID, to a voter. For the exceptions, see `add_member`."""
        await self._access.change_membership(Change(promote=(await self._id_of(who),)), self._timeout)

    async def remove(self, who: str | int) -> None:
        """Remove a member, given by name or ID, permanently. For the exceptions, see `add_member`.

        Any member can be removed, including this member and the leader.
        """
        await self._access.change_membership(Change(remove=(await self._id_of(who),)), self._timeout)

    async def change_members(
        self,
        *,
        add: Mapping[str, str] | None = None,
        remove: Iterable[str | int] | str | int = (),
        promote: Iterable[str | int] | str | int = (),
        demote: Iterable[str | int] | str | int = (),
        timeout: float = _CHANGE_SECONDS,
        progress: Callable[[str], None] = lambda line: None,
    ) -> None:
        """Change several members in one step, for example replace all three (joint consensus, section 4.3).

        New members are first added as learners, and should be started as soon as they have been added. When
        the new members have caught up, all changes take effect together. The cluster accepts commands
        throughout.

        Args:
            add: The names and peer URLs of new voters.
            remove, promote, demote: One or several names or IDs. Demoted voters become learners.
            timeout: The timeout in seconds for the whole change. If the timeout expires, the new members
                remain as learners.
            progress: Called with a line of text for each step.

        Raises:
            ChangeRefused, RequestTimeout, Stopped: See `add_member`.
        """
        require_blocking(progress)
        configuration = await self._access.configuration()
        step = Change(
            promote=ids_of(configuration, promote),
            demote=ids_of(configuration, demote),
            remove=ids_of(configuration, remove),
        )
        await change_with_new_voters(self._access.change_membership, step, add or {}, timeout, progress)

    # ---- Internals

    def _make_session(self, id_: int, next_serial: int, timeout: float) -> Session[M]:
        return Session(
            self.machine,
            self._access.send,
            id_,
            next_serial,
            timeout=timeout,
            patience=self._timeout,
            alive=self._sessions,
            loop=self._access.loop(),
            member_name=self._access.member_name,
            command_bytes_max=self._access.command_bytes_max,
        )

    async def _id_of(self, who: str | int) -> int:
        return id_of(await self._access.configuration(), who)

    async def _close(self) -> None:
        await after_cleanups(self._close_now, ABANDON_SECONDS)

    async def _close_now(self) -> None:
        self._access.refuse()
        await stop_releasing(self._access)
        for session in list(self._sessions):
            with suppress(UsageError):  # it belongs to the parent process
                await session.leave()
        await self._access.close()
