"""The members of one simulation, and the clients' access to them.

Each member runs on a machine (`n1`, `n2`, …), and its first ID is the machine's number. A member that loses
its data rejoins from the same machine with a new ID: `n3` has ID 3, and later 10003 or 20003, for example.
"""

from oarlock.raft import Configuration, Member, NodeId, Role
from oarlock.sim.engine.context import SimContext
from oarlock.sim.engine.disk import Disk
from oarlock.sim.engine.member import SimMember
from oarlock.sim.engine.transport import url_of


class Cluster:
    """The members of one simulated cluster, by machine."""

    def __init__(self, context: SimContext) -> None:
        self.world = context.world
        self.network = context.network
        self.parameters = context.parameters
        self.observer = context.observer
        self.members: dict[str, SimMember] = {}
        """All members that have ever existed, by name."""
        self._context = context
        self._add_initial_members()

    def _add_initial_members(self) -> None:
        numbers = range(1, self.parameters.members + 1)
        members = tuple(Member(number, f"n{number}", (url_of(f"n{number}"),)) for number in numbers)
        initial = Configuration(voters=tuple(numbers), members=members)
        for member in members:
            self._add(member.id, initial)

    def add(self) -> Member:
        """Create a machine for a joining member. The caller starts the member after the membership change.

        The cluster's configuration has no name for the member until the member starts and publishes its name.
        """
        number = len(self.members) + 1
        self._add(number, None)
        return Member(number, "", (url_of(f"n{number}"),))

    def add_newcomer(self, seed: SimMember) -> SimMember:
        """Create a machine for a member that adds itself, at first through `seed`. The caller starts it."""
        member = self.members[f"n{self.add().id}"]
        member.seed = seed
        return member

    def _add(self, number: int, initial: Configuration | None) -> None:
        name = f"n{number}"
        disk = Disk(self.parameters.disk, self.world.stream(f"{name}/disk"), lambda: self.world.now)
        self.members[name] = SimMember(
            self._context, disk, number, initial, self._addresses, self._was_removed
        )

    def _addresses(self) -> list[str]:
        """Return the addresses of all machines, as an operator would list them in the settings."""
        return [url_of(name) for name in self.members]

    def _was_removed(self, member_id: NodeId) -> bool:
        configuration = self.configuration()
        return configuration is not None and member_id in configuration.removed

    @property
    def bootstrapped(self) -> bool:
        """Whether bootstrap is complete.

        Before bootstrap completes, the cluster cannot survive the loss of an initial member.
        """
        return all(member.participated for member in list(self.members.values())[: self.parameters.members])

    def configuration(self) -> Configuration | None:
        """Return the latest committed configuration that any running member knows."""
        running = [member.runtime for member in self.members.values() if member.runtime is not None]
        if not running:
            return None
        return max(running, key=lambda runtime: runtime.commit_index).committed_configuration

    def leader(self) -> SimMember | None:
        """Return the running leader with the highest term."""
        running = [(member.runtime, member) for member in self.members.values() if member.runtime is not None]
        leading = [(runtime.term, member) for runtime, member in running if runtime.role is Role.LEADER]
        return max(leading, key=lambda item: item[0], default=(0, None))[1]

    def running(self) -> list[SimMember]:
        """Return the members whose process is running and has finished its startup recovery."""
        return [member for member in self.members.values() if member.runtime is not None]

    def participants(self) -> list[SimMember]:
        """Return the running members that belong to the latest committed configuration."""
        configuration = self.configuration()
        ids = () if configuration is None else configuration.ids
        return [member for member in self.running() if member.id in ids]

    def end(self) -> None:
        """Kill all members, which closes their stores."""
        for member in self.members.values():
            member.kill()
