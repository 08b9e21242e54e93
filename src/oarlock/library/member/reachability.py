"""`Reachability`: tells which of the other members a member cannot reach.

Every member sends each other member an out-of-band message once a second: see
`oarlock.library.versions.rollout`. So a follower notices a silent peer as well as the leader does, also while
there is no leader.
"""

import asyncio

from oarlock.raft import NodeId
from oarlock.runtime.runtime import Runtime

SILENCE_SECONDS = 3.0
"""A member that is connected but silent for this long is unreachable, such as a suspended process."""
_TICK_SECONDS = 0.1


class Reachability:
    """Watches the connections to the other members, and their messages.

    Attributes:
        unreachable: The IDs of the members that cannot be reached, in order. Any thread may read it.
    """

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._silent_ticks: dict[NodeId, int] = {}
        """Silence is counted in ticks, so that a pause of this member is not taken for one of the others."""
        self._heard: set[NodeId] = set()
        self.unreachable: tuple[NodeId, ...] = ()
        runtime.out_of_band.listeners.append(self._on_message)

    async def run(self) -> None:
        """Keep `unreachable` up to date. Runs until cancelled."""
        while True:
            await asyncio.sleep(_TICK_SECONDS)
            others = sorted(self._runtime.others)
            self._silent_ticks = {member: self._silent_ticks.get(member, 0) + 1 for member in others}
            self._heard.intersection_update(others)
            self.unreachable = tuple(filter(self._is_unreachable, others))

    def _is_unreachable(self, member: NodeId) -> bool:
        if self._silent_ticks[member] * _TICK_SECONDS > SILENCE_SECONDS:
            return True
        # A member that is new, or that starts together with this one, has that long to connect.
        return member in self._heard and not self._runtime.is_connected(member)

    def _on_message(self, sender: NodeId, payload: bytes) -> None:
        if sender in self._silent_ticks:
            self._silent_ticks[sender] = 0
            self._heard.add(sender)
