"""The peer port of a member that has no ID yet, and its search for a cluster.

It listens before it asks to be added, so a cluster never records an address whose port is in use. It also
tells the others that it has no data, which is the evidence that `oarlock.node.discovery` needs.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from msgspec.structs import replace

from oarlock.node import discovery
from oarlock.node.discovery import Decision, Survey
from oarlock.node.ports import Environment, NodeSettings
from oarlock.node.survey import canonical, resolve, survey
from oarlock.raft import NOBODY, Member, NodeId
from oarlock.transport.handshake import HandshakePolicy
from oarlock.wire.handshake import Hello, HelloAccepted, HelloRejected, Presence, RejectionCode

REMEMBER_SECONDS = 30.0
"""How long a silent address still counts after DNS has last listed it. Caches of different ages can omit a
member that has just bootstrapped the cluster."""
_EMPTY = HelloRejected("it is in no cluster yet", RejectionCode.BUSY)


def presence_of(settings: NodeSettings, member_id: NodeId) -> Presence:
    """Return what a member's settings say about it."""
    return Presence(
        Member(member_id, settings.name, (canonical(settings.peer_urls[0]),)),
        token=settings.token,
        expected=settings.bootstrap_expect,
        may_vote=settings.max_voters > 0,
        has_disk=settings.data_dir is not None,
    )


class Lobby(HandshakePolicy):
    """Answers for a member without an ID, and surveys the addresses in its `join`.

    Args:
        member_id: the ID under which it asks to be added.

    Attributes:
        has_restored: whether `look` has filled the data directory from a backup.
    """

    has_restored = False

    def __init__(self, settings: NodeSettings, environment: Environment, member_id: NodeId) -> None:
        self._settings = settings
        self._environment = environment
        self._own = presence_of(settings, member_id)
        self._seen_at: dict[str, float] = {}
        self._with_data: set[str] = set()
        """The addresses whose latest answer came from a member. Its disk outlasts any silence."""

    @asynccontextmanager
    async def listening(self) -> AsyncIterator[None]:
        """Listen on the peer port. Raises `UsageError` if that is impossible."""
        transport = await self._environment.make_transport(0, NOBODY, lambda peer, seconds: None)
        transport.handshaker.set_guard(self)
        transport.answer_joins(lambda join: replace(_EMPTY, presence=self._own))
        try:
            await transport.start()
            yield
        finally:
            await transport.close()

    def answer(self, hello: Hello, usual: HelloAccepted | HelloRejected) -> HelloRejected:
        return _EMPTY

    async def look(self) -> Decision:
        """Ask every address once, and decide."""
        result, bootstrap = await self._survey(self._settings.join), self._settings.bootstrap
        if bootstrap is not None:
            return discovery.decide_as_initial(bootstrap.cluster_id, bootstrap.configuration.members, result)
        decision = discovery.decide(self._own, result)
        self._own = replace(self._own, agreed=decision.agreed)
        return decision

    async def _survey(self, addresses: tuple[str, ...]) -> Survey:
        urls, failures = await resolve(addresses, self._environment)
        now = asyncio.get_running_loop().time()
        self._seen_at.update(dict.fromkeys(urls, now))
        result = await survey(self._seen_at, self._own, self._environment)
        for url in list(self._seen_at):
            if url not in result.silent:
                self._seen_at[url] = now
                is_member = url in result.unrecognized or not discovery.is_blank(result.found[url])
                if is_member and self._settings.data_dir is not None:
                    self._with_data.add(url)
                else:
                    self._with_data.discard(url)
            elif url not in self._with_data and now - self._seen_at[url] > REMEMBER_SECONDS:
                del self._seen_at[url]
        return result._replace(silent={**failures, **result.silent})
