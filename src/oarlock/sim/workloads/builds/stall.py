"""Deploys a build that cannot work to a healthy cluster, which has to go on serving, and rolls it back."""

from collections.abc import Awaitable, Callable

from oarlock.sim.engine.member import SimMember
from oarlock.sim.workloads.builds.deployer import health_problem
from oarlock.sim.workloads.builds.members import BuildMembers
from oarlock.sim.workloads.workload import Client

_WATCH_SECONDS = 1.5


async def stall_deployment(
    members: BuildMembers,
    client: Client,
    majority: list[SimMember],
    build: str,
    reason: str,
    pay: Callable[[], Awaitable[None]],
) -> None:
    """Give a build to a bare majority of the voters. Raises `AssertionError`.

    Args:
        reason: What the health of the member that completes the majority has to say.
        pay: Returns once a command has succeeded.
    """
    deployer = members.deployer
    with deployer.suspended():
        for member in majority:
            before = members.processes[member.name]
            client.cluster.world.soon(lambda each=member: deployer.deploy(each, build, kill=False))
            while members.processes[member.name] is before or not _has_settled(member, reason):
                await client.think()
            await pay()
        tenure, ends = members.tenures, client.now + _WATCH_SECONDS
        while client.now < ends:
            await client.think()
            await pay()
        if members.tenures != tenure:
            raise AssertionError(f"the stalled deployment of {build} has paused the commands again")
        if not any(reason in health_problem(each) for each in majority):
            raise AssertionError(f"the deployment of {build} has not stalled")


def _has_settled(member: SimMember, reason: str) -> bool:
    problem = health_problem(member)
    return not problem or reason in problem
