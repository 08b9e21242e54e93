"""Sends loads with etcd's own load generator, and verifies that every request succeeded."""

import asyncio
import re
from dataclasses import dataclass
from pathlib import Path

from harness.meters import resident_megabytes
from harness.systems import Target
from oarlock.errors import OarlockError

KEY = "00000000"
"""The key that ranges read."""
VALUE_SIZE = 256
SETTLE_SECONDS = 0.2
"""How long CPU time is still counted after a load, to include work that the members have deferred."""


@dataclass(frozen=True)
class Requests:
    """A load for etcd's generator. Ten clients share a connection, as in etcd's documented benchmarks."""

    arguments: str
    clients: int
    total: int
    writes: bool = False
    """Whether each request creates a revision."""

    async def send(self, generator: Path, target: Target, scale: float) -> dict[str, float]:
        """Send the requests to the leader, and return the rate, the cost and the tail latency."""
        total = max(1, round(self.total * scale))
        command = [
            *(str(generator), *self.arguments.split(), "--precise", f"--total={total}"),
            *(f"--clients={self.clients}", f"--conns={max(1, self.clients // 10)}"),
            f"--endpoints={'https://' if target.tls else ''}{target.leader.endpoint}",
            *(target.tls.client_flags if target.tls else ()),
        ]
        async with target.client() as client:
            before = (await client.put(KEY, bytes(VALUE_SIZE))).header
            started = target.cpu_seconds()
            figures = parse(await _run(command, timeout=60 + total / 100), total)
            await asyncio.sleep(SETTLE_SECONDS)
            figures["cpu"] = (target.cpu_seconds() - started) / total * 1e6
            figures["memory"] = resident_megabytes(target.leader.pid)
            after = (await client.put(KEY, bytes(VALUE_SIZE))).header
        if after.raft_term != before.raft_term:
            raise OarlockError("the cluster held an election during the load")
        created, expected = after.revision - before.revision - 1, total if self.writes else 0
        if created != expected:
            raise OarlockError(f"the load created {created:,} revisions instead of {expected:,}")
        return figures


async def _run(command: list[str], timeout: float) -> str:
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdout=pipe, stderr=pipe)
    try:
        output, errors = await asyncio.wait_for(process.communicate(), timeout)
    except TimeoutError:  # the generator waits forever for an unreachable member
        raise OarlockError(f"the load generator did not finish in {timeout:.0f} s") from None
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode:
        raise OarlockError(f"the load generator failed:\n{errors.decode(errors='replace')[-1000:]}")
    return output.decode(errors="replace")


def parse(report: str, total: int) -> dict[str, float]:
    """Return the rate, and the tail latencies in milliseconds, from the generator's report.

    Raises:
        OarlockError: The report does not show `total` successes. The generator's exit code is 0 even then.
    """
    results, _, errors = report.partition("Error distribution:")
    succeeded = sum(map(int, re.findall(r" \[(\d+)\]\t\|", results)))  # the histogram's buckets
    if errors or succeeded != total:
        raise OarlockError(f"{succeeded:,} of {total:,} requests succeeded{errors[:1000].rstrip()}")
    labels = {"rate": ("Requests/sec:", 1), "p99.9": ("99.9% in", 1000), "slowest": ("Slowest:", 1000)}
    return {
        name: float(results.partition(label)[2].split()[0]) * factor
        for name, (label, factor) in labels.items()
        if label in results  # a short run has no p99.9
    }
