"""Keeps a busy machine from being diagnosed as a slow disk."""

from oarlock.client import Client
from oarlock.server.processes import ProcessCluster
from tests.integration.traffic import status_of
from tests.polling import PATIENCE, eventually


async def outweigh_slow_writes(cluster: ProcessCluster) -> None:
    """Write until the p99 write latency of every member is below a tenth of its election timeout.

    A new member has written so little that its slowest write is its p99. If the machine has delayed that
    write, `oarlock doctor` and the lab warn of a slow disk for as long as the cluster is idle.
    """

    async def are_fast() -> bool:
        statuses = [await status_of(member) for member in cluster.members]
        if all((each["disk"]["p99"] or 0.0) < each["election_timeout"] / 10 for each in statuses):
            return True
        async with Client(cluster.endpoints, ssl=cluster.ssl, timeout=PATIENCE) as client:
            for _ in range(100):
                await client.delete("no such key")
        return False

    await eventually(are_fast)
