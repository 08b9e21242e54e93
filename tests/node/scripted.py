"""A member whose peers do what a test says, on virtual time.

A real cluster passes through many of these states within a millisecond. `tests/sim/test_fleet.py` and
`tests/sim/test_parting.py` run the same code among real members.
"""

import asyncio
import functools
from types import SimpleNamespace

from msgspec.structs import replace

from oarlock.errors import RequestTimeout
from oarlock.raft import Config, Configuration, Member, Role
from oarlock.runtime.handovers import Departure
from oarlock.runtime.runtime import Runtime
from oarlock.transport.status import PeerStatus
from oarlock.wire.handshake import Presence
from tests.runtime.virtual_time import VirtualLoop


def on_virtual_time(test):
    @functools.wraps(test)
    def run(*arguments, **options):
        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            runner.run(asyncio.wait_for(test(*arguments, **options), 3600))

    return run


def now():
    return asyncio.get_running_loop().time()


def presence(number, **fields):
    return Presence(Member(number, f"m{number}", (f"http://127.0.0.1:{number}",)), expected=3, **fields)


class Scripted:
    """Stands in for the runtime, the transport and the locator of member 1.

    Attributes:
        silent: the peers that are cut off.
        hung: the peers that are connected, but do not reply.
        idle: the shared members that have no worker.
        behind: the learners whose promotion fails.
        changes: the accepted changes. They leave the configuration as it is.
    """

    node_id = configuration_index = 1
    is_connected, may_be_running = Runtime.is_connected, Runtime.may_be_running

    def __init__(self, voters=(1, 2, 3), learners=(), outgoing=(), **state):
        self.silent = self.hung = self.exited = self.stopping = self.idle = self.behind = ()
        self.role, self.has_caught_up, self.being_evicted = Role.LEADER, True, ()
        self.config, self.own, self.departure = Config(id=1), presence(1), Departure()
        self.failed, self.removed = asyncio.Future(), asyncio.Future()
        self.raft = self._transport = self
        self.startup = SimpleNamespace(is_finished=lambda step: self.has_caught_up)
        self.changes, self.surveys, self.claim_observers = [], 0, []
        self.configure(voters, learners, outgoing)
        assert state.keys() <= vars(self).keys()
        vars(self).update(state)

    def configure(self, voters, learners=(), outgoing=()):
        bare = Configuration(voters, outgoing, learners)
        members = tuple(presence(each).member for each in bare.ids)
        self.configuration = self.committed_configuration = replace(bare, members=members)
        self.others = [each for each in bare.ids if each != 1]

    def on_claim(self, presence):
        for observer in self.claim_observers:
            observer(presence)

    def may_stand(self):
        return self.configuration.is_voter(1) or self.committed_configuration.is_voter(1)

    @property
    def progress(self):
        peers = (*self.others, *self.being_evicted) if self.role is Role.LEADER else ()
        return {peer: SimpleNamespace(heard_at=now() if self._replies(peer) else 0.0) for peer in peers}

    def peer_status(self):
        down = (*self.silent, *self.exited)
        return {
            peer: PeerStatus(peer not in down, "address", "", 0, 0, has_exited=peer in self.exited)
            for peer in self.others
        }

    async def ask_members(self, members):
        self.surveys += 1
        await asyncio.sleep(0.01)
        found = [self._answer(each) for each in members if self._replies(each)]
        return found, [each for each in members if each in (*self.silent, *self.hung)]

    async def change_membership(self, change, timeout=1.0):
        if {*change.promote} & {*self.behind}:
            raise RequestTimeout(timeout, False)
        self.changes.append(change)

    def _replies(self, peer):
        return peer not in (*self.silent, *self.hung, *self.exited)

    def _answer(self, peer):
        stops = peer in (*self.stopping, *self.idle)
        return presence(peer, is_stopping=stops, may_vote=not stops, may_stay=peer in self.idle)
