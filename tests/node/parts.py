"""What a test needs to run a `Node` without a server or a `Replica`."""

from random import Random

from oarlock.machine import StateMachine
from oarlock.machine.adapter import MachineAdapter
from oarlock.node.node import Node
from oarlock.node.ports import Application, Environment, NodeSettings
from oarlock.raft import Config
from oarlock.runtime.abilities import Abilities
from oarlock.runtime.settings import MemberAttributes
from oarlock.transport import TcpTransport

NOWHERE = ("http://127.0.0.1:1", "http://127.0.0.1:2")
"""Nobody listens at these addresses."""


async def make_transport(cluster_id, member_id, on_round_trip):
    return TcpTransport(cluster_id, member_id, listen=[("127.0.0.1", 0)], random=Random(member_id))


ENVIRONMENT = Environment(make_transport=make_transport)


class Nothing(StateMachine):
    """A state machine without a state."""


class Plain(Application):
    def open(self, directory, parts):
        return MachineAdapter(Nothing())

    def abilities(self, machine):
        return Abilities.of_plain(machine)


class Unconcerned:
    """The member of a `Vetting` that is tested alone. It has no clients, and never delays its start."""

    async def find_peers(self, is_rejected):
        pass

    def hold(self, reason):
        return False

    def on_admitted(self):
        pass

    def has_writes(self):
        return False


def node_in(path, **settings):
    """Return a member that knows one other member, which does not run."""
    defaults = {"name": "m3", "peer_urls": NOWHERE[:1], "join": NOWHERE[1:], "bootstrap": None}
    return Node(
        NodeSettings(data_dir=path, config=Config(id=1), own=MemberAttributes(), **defaults | settings),
        Plain(),
        ENVIRONMENT,
    )
