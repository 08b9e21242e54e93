"""Empty members found a cluster with the product's `discovery.decide`, while their views of DNS differ.

Each question to an address is a step of its own, so a member acts on replies of different ages.
"""

from collections.abc import Iterator
from functools import cache
from typing import NamedTuple

from oarlock.node import discovery
from oarlock.raft.types import Member
from oarlock.wire.handshake import History, Presence

ONE_CLUSTER = "at most one cluster exists"


class Host(NamedTuple):
    id: int
    view: tuple[int, ...]
    """The hosts that DNS lists for it."""
    agreed: int = 0
    cluster: int = 0
    replies: tuple[Presence | None, ...] = ()


class World(NamedTuple):
    hosts: tuple[Host, ...]
    crashes: int
    timeouts: int


class Discovery:
    """The hosts have started in order. At first, DNS shows each only itself and the earlier ones.

    A process that has restarted is the latest, so it sees all hosts.

    Args:
        ids: the ID that each host draws first.
        views: other first views.
    """

    def __init__(self, ids, expected, crashes=0, timeouts=0, views=None):
        views = views or [tuple(range(place + 1)) for place in range(len(ids))]
        self.initial = World(tuple(map(Host, ids, views)), crashes, timeouts)
        self._expected = expected
        self._decide = cache(self._decide)

    def steps(self, world: World) -> Iterator[tuple[str, World]]:
        for place in range(len(world.hosts)):
            for step, host, after in self._steps_of(place, world):
                hosts = (*world.hosts[:place], host, *world.hosts[place + 1 :])
                yield f"{place} {step}", after._replace(hosts=hosts)

    def _steps_of(self, place: int, world: World) -> Iterator[tuple[str, Host, World]]:
        host, everyone = world.hosts[place], tuple(range(len(world.hosts)))
        if world.crashes:  # A restart with the data is only a timeout for the others.
            for drawn in (world.crashes, 100 + world.crashes):
                yield "restarts empty", Host(drawn, everyone), world._replace(crashes=world.crashes - 1)
        if host.cluster:
            return
        if not host.replies:
            for other in sorted(set(everyone) - set(host.view)):
                yield f"finds {other} in DNS", host._replace(view=tuple(sorted((*host.view, other)))), world
        others = [other for other in host.view if other != place]
        if len(host.replies) < len(others):
            other = others[len(host.replies)]
            reply = self._presence(other, world.hosts[other])
            yield f"asks {other}", host._replace(replies=(*host.replies, reply)), world
            if world.timeouts:
                after = world._replace(timeouts=world.timeouts - 1)
                yield f"misses {other}", host._replace(replies=(*host.replies, None)), after
            return
        decision = self._decide(place, host)
        joined = max((world.hosts[int(url)].cluster for url in decision.join), default=0)
        step = "founds" if decision.initial_voters else "joins" if joined else "waits"
        yield (
            step,
            Host(host.id, host.view, decision.agreed, host.id if decision.initial_voters else joined),
            world,
        )

    def _decide(self, place: int, host: Host) -> discovery.Decision:
        own = self._presence(place, host)
        others = [str(other) for other in host.view if other != place]
        replies = dict(zip(others, host.replies, strict=True)) | {str(place): own}
        found = {url: reply for url, reply in replies.items() if reply}
        return discovery.decide(own, discovery.Survey(found, dict.fromkeys(replies.keys() - found, "")))

    def _presence(self, place: int, host: Host) -> Presence:
        member, history = (
            Member(host.id, str(place), (str(place),)),
            History(host.cluster) if host.cluster else None,
        )
        return Presence(member, history, expected=self._expected, agreed=host.agreed)

    def violation(self, world: World) -> str:
        return ONE_CLUSTER if len({host.cluster for host in world.hosts} - {0}) > 1 else ""
