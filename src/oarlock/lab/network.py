"""The lab's network: delayed messages, and links that can be slow or cut.

Each delay depends only on the seed, the link and the message's sequence number on that link. As a result, an
additional message on one link does not change the delays on other links.
"""

from collections.abc import Callable, Sequence
from itertools import combinations
from typing import TYPE_CHECKING, Any

from oarlock.raft.messages import Message
from oarlock.raft.types import NodeId

if TYPE_CHECKING:
    from oarlock.lab.commands import Command
    from oarlock.lab.world import World

DELAY = (0.020, 0.050)
"""Minimum and maximum message delay in seconds. Delays are long so that users can see messages travel."""
SLOW_LINK_SECONDS = 0.3
FETCH_SECONDS = 0.2

Link = tuple[NodeId, NodeId]
"""Two member IDs in ascending order."""
Arrives = Callable[[bool], object]
"""Called with True when a message arrives, or with False when it is lost."""


class Network:
    """The links between the lab's members, and the messages in flight.

    Args:
        receive: called with each message that arrives at a running member.
    """

    def __init__(self, world: World, receive: Callable[[Message], None]) -> None:
        self._world = world
        self._receive = receive
        self.in_flight: dict[int, tuple[Link, NodeId, Arrives]] = {}
        """The link, receiver and callback of each message in flight, by message number."""
        self._sent: dict[tuple[NodeId, NodeId], int] = {}
        """The number of messages sent, by sender and receiver."""
        self._cut: dict[Link, None] = {}
        self._slow: dict[Link, float] = {}

    def send(self, message: Message) -> None:
        world, sender, to = self._world, message.sender, message.to

        def arrives(there: bool) -> None:
            if there:
                self._receive(message)

        delay = self._delay(sender, to)
        self._dispatch(world.recorder.sent(message, world.now + delay), sender, to, delay, arrives)

    def send_snapshot(self, sender: NodeId, to: NodeId, content: dict[str, Any], arrives: Arrives) -> None:
        """Send a snapshot's data, modelled as one slow message."""
        world, delay = self._world, FETCH_SECONDS + self._delay(sender, to)
        number = world.recorder.sent_as("Snapshot", sender, to, world.now + delay, content)
        self._dispatch(number, sender, to, delay, arrives)

    def _delay(self, sender: NodeId, to: NodeId) -> float:
        count = self._sent[sender, to] = self._sent.get((sender, to), 0) + 1
        low, high = DELAY
        drawn = low + (high - low) * self._world.random(b"link %d %d %d" % (sender, to, count))
        return round(drawn + self._slow.get(_link(sender, to), 0.0), 3)

    def _dispatch(self, number: int, sender: NodeId, to: NodeId, delay: float, arrives: Arrives) -> None:
        self.in_flight[number] = _link(sender, to), to, arrives
        if _link(sender, to) in self._cut:
            # The message travels halfway, so that the loss is visible.
            self._world.after(delay / 2, lambda: self.lose(number, "the link is cut"))
        else:
            self._world.after(delay, lambda: self._arrive(number))

    def _arrive(self, number: int) -> None:
        if number not in self.in_flight:
            return
        _, to, arrives = self.in_flight[number]
        if to not in self._world.cores:
            self.lose(number, f"n{to} is stopped")
        else:
            del self.in_flight[number]
            arrives(True)

    def lose(self, number: int, reason: str) -> None:
        """Drop a message if it is still in flight."""
        if number in self.in_flight:
            _, _, arrives = self.in_flight.pop(number)
            self._world.recorder.add("lost", number, reason)
            arrives(False)

    def change_links(self, command: Command, members: Sequence[NodeId]) -> None:
        """Execute a `cut`, `split`, `slow` or `heal` command. `members` must be sorted."""
        group = {member: number for number, each in enumerate(command.groups) for member in each}
        for link in combinations(members, 2):
            if command.verb == "split":
                self._change_link(link, "heal" if group.get(link[0]) == group.get(link[1]) else "cut")
            elif {*command.members} <= {*link}:
                self._change_link(link, command.verb, command.seconds)

    def connect(self, newcomer: NodeId, leader: NodeId, members: Sequence[NodeId]) -> None:
        """Cut those links of a new member that would bridge a partition.

        It joins the leader's side. If the leader itself is cut off, it joins the largest side.
        """
        side = self._side_of(leader, members)
        if len(side) == 1:
            side = max([side, *(self._side_of(member, members) for member in members)], key=len)
        for member in members:
            if member not in side:
                self._change_link(_link(member, newcomer), "cut")

    def _side_of(self, member: NodeId, members: Sequence[NodeId]) -> list[NodeId]:
        """Return the members that a member can reach, directly or through others, and itself."""
        side = [member]
        for reached in side:
            side += [other for other in members if other not in side and not self.is_cut(reached, other)]
        return side

    def _change_link(self, link: tuple[NodeId, NodeId], verb: str, seconds: float | None = None) -> None:
        before = self._link_state(link)
        if verb == "heal":
            self._cut.pop(link, None)
            self._slow.pop(link, None)
        elif verb == "slow":
            self._slow[link] = seconds or SLOW_LINK_SECONDS
        else:
            self._cut[link] = None
            for number in [number for number, message in self.in_flight.items() if message[0] == link]:
                self.lose(number, "the link is cut")
        after = self._link_state(link)
        if after != before:
            self._world.recorder.add("link", *link, after)

    def is_cut(self, one: NodeId, other: NodeId) -> bool:
        return _link(one, other) in self._cut

    def _link_state(self, link: tuple[NodeId, NodeId]) -> str:
        return "cut" if link in self._cut else "slow" if link in self._slow else "fine"


def _link(one: NodeId, other: NodeId) -> tuple[NodeId, NodeId]:
    return (one, other) if one < other else (other, one)
