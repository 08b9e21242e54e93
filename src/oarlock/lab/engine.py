"""The lab's engine: simulates a cluster of real Raft cores and executes commands such as `crash 1`.

To return to an earlier moment, the lab replays the same commands from the start: see `oarlock.lab.world`.
"""

from collections.abc import Sequence

from oarlock.errors import OarlockError
from oarlock.lab.clients import Clients, command_text
from oarlock.lab.commands import OPTIONS, Command
from oarlock.lab.member import Disk, Member
from oarlock.lab.network import Network
from oarlock.lab.world import World
from oarlock.raft.membership import bootstrap
from oarlock.raft.raft import Raft
from oarlock.raft.types import NOBODY, Change, Configuration, HardState, NodeId
from oarlock.raft.types import Member as Described

SLOW_DISK_SECONDS = 0.5


class Engine(World):
    """A simulated cluster that executes each command at its scheduled time.

    Args:
        seed: determines all randomness, such as delays and election timeouts.
        commands: the commands with their times in seconds, as `oarlock.lab.commands.parse_all` returns them.
    """

    def __init__(self, seed: int, commands: Sequence[tuple[float, Command]]) -> None:
        super().__init__(seed, command_text)
        self.members: dict[NodeId, Member] = {}
        self.network = Network(self, lambda message: self.members[message.to].step(message))
        self.clients = Clients(self)
        for when, command in commands:
            self.after(when, lambda command=command: self._try_command(command))  # type: ignore[misc]

    def _try_command(self, command: Command) -> None:
        unknown = [member for member in command.members if member not in self.members]
        if unknown and command.verb not in ("cluster", "add", "learn"):
            self.narrate(NOBODY, f"Nothing happens: there is no member n{unknown[0]}.")
            return
        try:
            self._execute(command)
        except OarlockError as error:
            self.narrate(NOBODY, f"{command.text}: refused. {str(error)[:1].upper()}{str(error)[1:]}.")

    def _execute(self, command: Command) -> None:
        first = command.members[0] if command.members else NOBODY
        member = self.members.get(first)
        match command.verb:
            case "cluster":
                self._bootstrap(command)
            case "without":
                pass  # the rule was disabled before the run started
            case "put" | "read":
                self._ask(command)
            case "cut" | "heal" | "slow" | "split":
                self.network.change_links(command, sorted(self.members))
            case "drop":
                self.network.lose(command.message, "you dropped it")
            case "add" | "learn" | "remove" | "replace" | "transfer":
                self._administer(command)
            case "restart" if member is not None and member.raft is None:
                self.narrate(first, f"You restart n{first}.")
                member.start()
            case "slow_disk" | "fast_disk" if member is not None:
                slow = command.verb == "slow_disk"
                member.slow_disk = (command.seconds or SLOW_DISK_SECONDS) if slow else 0.0
                member.act()
            case _ if member is None or member.raft is None:
                self.narrate(NOBODY, f"Nothing happens: n{first} is stopped.")
            case "crash" | "power_cut":
                power_cut = command.verb == "power_cut"
                self.narrate(first, f"You cut n{first}'s power." if power_cut else f"You stop n{first}.")
                member.stop(power_cut=power_cut)
            case "time_out":
                self._time_out(member)
            case "snapshot":
                self._snapshot(member, member.raft, command.seconds or 0.0)
            case _:
                self.narrate(NOBODY, f"Nothing happens: n{first} is already running.")

    def _bootstrap(self, command: Command) -> None:
        for option in command.options:
            self.settings.update(OPTIONS[option])
        ids = tuple(range(1, command.members[0] + 1))
        state, entries = bootstrap(Configuration(voters=ids, members=tuple(map(_described, ids))))
        for node_id in ids:
            self.members[node_id] = self._member(node_id, Disk(state, list(entries)))
        for member in self.members.values():
            member.start()

    def _member(self, node_id: NodeId, disk: Disk) -> Member:
        return Member(self, self.network, self.clients, self.members, node_id, disk)

    def _ask(self, command: Command) -> None:
        """Send a client request to the member that the command names, or else to the leader."""
        node_id = command.members[0] if command.members else self.leader
        member = self.members.get(node_id)
        if member is None:
            self.clients.ask(command, NOBODY, None, {})
        else:
            self.clients.ask(command, node_id, member.raft, member.data)
            member.act()

    def _time_out(self, member: Member) -> None:
        def expire(raft: Raft) -> None:
            raft.timer.deadline = self.now
            raft.timeout(self.now)

        if member.raft is not None and member.raft.leading is None and member.raft.may_stand():
            member.use(expire)
        else:
            self.narrate(NOBODY, f"Nothing happens: n{member.id} has no election timer.")

    def _snapshot(self, member: Member, raft: Raft, seconds: float) -> None:
        """Take a snapshot without the leader's permit, which only one of three members would get."""
        if raft.snapshots.describing:
            self.narrate(NOBODY, f"Nothing happens: n{member.id} is already taking a snapshot.")
        elif not member.has_news_for_snapshot:
            self.narrate(NOBODY, f"Nothing happens: n{member.id} has applied no entry that needs a snapshot.")
        else:
            member.take_snapshot(raft, seconds)

    def _administer(self, command: Command) -> None:
        """Send an operator's request to the leader."""
        leader = self.members.get(self.leader)
        if leader is None or leader.raft is None:
            self.narrate(NOBODY, f"{command.text}: refused. There is no leader.")
            return
        if command.verb == "transfer":
            leader.raft.transfer_leadership(command.members[0], self.now)
        else:
            leader.raft.change_membership(_change(command), self.now)
            if command.verb in ("add", "learn"):
                for node_id in command.members:
                    if node_id not in self.members:
                        self.network.connect(node_id, leader.id, sorted(self.members))
                        self.members[node_id] = self._member(node_id, Disk(HardState(), []))
                        self.members[node_id].start()
        leader.act()


def _described(node_id: NodeId) -> Described:
    return Described(node_id, f"n{node_id}")


def _change(command: Command) -> Change:
    match command.verb:
        case "add" | "learn":
            return Change(add=tuple(map(_described, command.members)), learners=command.verb == "learn")
        case "remove":
            return Change(remove=command.members)
        case _:
            incoming, outgoing = command.groups
            return Change(promote=incoming, remove=outgoing)
