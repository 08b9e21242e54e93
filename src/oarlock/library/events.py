"""`ClusterChanges`: notifies a program when the leader, the membership or a member's reachability changes.

::

    async for event in replica.events():
        if event.leader_changed:
            print("the leader is", event.leader)

Events are not queued. Each one has the member's present view, and says how that differs from the previous
event. The reader compares the views itself, so the member does no work for it and never waits for it.
"""

import asyncio

import msgspec

from oarlock.errors import Stopped
from oarlock.library.access import ClusterView, MemberAccess
from oarlock.library.membership import MemberInfo, members_of

_POLL_SECONDS = 0.02
"""How often a waiting reader looks at the member's view. An election takes far longer."""


class ClusterChange(msgspec.Struct, frozen=True, kw_only=True):
    """One member's view of its cluster, and how it differs from the previous event.

    The view is a hint: another member may have been elected since. Only a fencing token protects a write.
    """

    leader: str | None
    """The name of the leader, or None if this member knows no leader."""
    is_leader: bool
    """Whether this member is the leader."""
    members: tuple[MemberInfo, ...]
    unreachable: frozenset[str]
    """The names of the members that this member has no connection to, or has not heard for three seconds."""
    leader_changed: bool
    """Whether `leader` is new, or was elected again. It is True in the first event."""
    members_changed: bool
    """Whether `members` has changed. It is True in the first event."""
    became_unreachable: frozenset[str]
    """The names that are new in `unreachable`."""
    became_reachable: frozenset[str]
    """The names of the members that were unreachable in the previous event, and are back."""


class ClusterChanges:
    """An endless iterator over the changes of a cluster as one member sees them: see `Replica.events`."""

    def __init__(self, access: MemberAccess) -> None:
        self._access = access
        self._reported: ClusterView | None = None

    def __aiter__(self) -> ClusterChanges:
        return self

    async def __anext__(self) -> ClusterChange:
        """Wait for the next change. Raises `Stopped` when this member has stopped."""
        while True:
            view = await self._present_view()
            if view != self._reported:
                change, self._reported = change_between(self._reported, view), view
                if change is not None:
                    return change
            await asyncio.sleep(_POLL_SECONDS)

    async def _present_view(self) -> ClusterView:
        try:
            return await self._access.present_view()
        except Stopped:
            if self._reported is None or self._reported == self._reported.without_leader():
                raise
            # A program that acts on being the leader has to hear that this has ended.
            return self._reported.without_leader()


def change_between(before: ClusterView | None, now: ClusterView) -> ClusterChange | None:
    """Describe a view and how it differs from an earlier one. Return None if no program would see that."""
    members, unreachable = members_of(now.configuration, now.unseated), _unreachable(now)
    was_unreachable = frozenset() if before is None else _unreachable(before)
    change = ClusterChange(
        leader=now.leader,
        is_leader=now.leads,
        members=members,
        unreachable=unreachable,
        leader_changed=before is None or _leadership(before) != _leadership(now),
        members_changed=before is None or members_of(before.configuration, before.unseated) != members,
        became_unreachable=unreachable - was_unreachable,
        became_reachable=(was_unreachable - unreachable) & {member.name for member in members},
    )
    is_news = change.leader_changed or change.members_changed or unreachable != was_unreachable
    return change if is_news else None


def _leadership(view: ClusterView) -> tuple[str | None, bool, int]:
    return view.leader, view.leads, view.leader_term


def _unreachable(view: ClusterView) -> frozenset[str]:
    return frozenset(member.name for member in view.configuration.members if member.id in view.unreachable)
