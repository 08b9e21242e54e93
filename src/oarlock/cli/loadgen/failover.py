"""Measures how long writes fail when the leader is killed or shut down.

The benchmark sends each member a new write every few milliseconds, without waiting for earlier responses. A
write that is lost when the leader dies therefore does not delay the next write.

If the leader is killed, the result is the time from the kill to the next acknowledged write. Writes that were
sent before the kill are ignored. If the leader shuts down cleanly, the result is the longest time without an
acknowledgement.
"""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import NamedTuple

from oarlock.cli.loadgen.load import parse_endpoint
from oarlock.cli.loadgen.requests import PUT
from oarlock.errors import OarlockError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Channel, RpcError

STATUS = "/etcdserverpb.Maintenance/Status"
SEND_INTERVAL = 0.01
"""Seconds between two writes to one member, which limits the precision of the measurement."""
WRITE_TIMEOUT = 2.0
FAILOVER_TIMEOUT = 30.0


async def member_status(endpoint: str, timeout: float = 2.0) -> rpc_pb2.StatusResponse:
    """Return the status of the member at `endpoint`.

    Raises:
        RpcError: the member does not respond.
    """
    channel = Channel(*parse_endpoint(endpoint))
    await channel.connect(timeout)
    try:
        return rpc_pb2.StatusResponse.FromString(await channel.unary(STATUS, b"", timeout=timeout))
    finally:
        await channel.close()


async def leader_endpoint(endpoints: Sequence[str], timeout: float = 60.0) -> str:
    """Find the endpoint of the member that reports itself as the leader.

    Raises:
        OarlockError: no member reports itself as the leader in time.
    """
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline:
        for endpoint in endpoints:
            try:
                status = await member_status(endpoint)
            except RpcError:
                continue
            if status.leader and status.leader == status.header.member_id:
                return endpoint
        await asyncio.sleep(0.05)
    raise OarlockError(f"no leader within {timeout:g} s at {', '.join(endpoints)}")


class _AcknowledgedWrite(NamedTuple):
    """An acknowledged write: its send and response times, from `time.monotonic`."""

    sent: float
    answered: float


async def measure_failover(endpoints: Sequence[str], kill: Callable[[], None]) -> float:
    """Measure the seconds from `kill()` to the next acknowledged write through one of `endpoints`.

    Args:
        endpoints: members that stay alive.
        kill: kills the leader; called once, as soon as writes succeed.

    Raises:
        OarlockError: no write succeeded in time, before or after the kill.
    """
    async with _writing(endpoints) as acknowledged:
        await acknowledged.get()
        killed = time.monotonic()
        kill()
        while (write := await acknowledged.get()).sent <= killed:
            pass
        return write.answered - killed


async def measure_leader_transfer(endpoints: Sequence[str], stop: Callable[[], Awaitable[object]]) -> float:
    """Measure the longest gap between acknowledged writes while the leader shuts down cleanly, in seconds.

    Args:
        endpoints: all members, as a client would list them.
        stop: shuts the leader down, and returns when it has exited; called once, as soon as writes succeed.

    Raises:
        OarlockError: no write succeeded in time, before or after the shutdown.
    """
    async with _writing(endpoints) as acknowledged:
        last = (await acknowledged.get()).answered
        began = time.monotonic()
        await stop()
        ended = time.monotonic()
        longest = 0.0
        while last <= ended:
            answered = (await acknowledged.get()).answered
            if answered > began:
                longest = max(longest, answered - last)
            last = answered
        return longest


@asynccontextmanager
async def _writing(endpoints: Sequence[str]) -> AsyncIterator[asyncio.Queue[_AcknowledgedWrite]]:
    """Keep writing to each of `endpoints`, and yield a queue that receives every acknowledged write.

    Raises:
        OarlockError: the whole measurement takes too long.
    """
    acknowledged: asyncio.Queue[_AcknowledgedWrite] = asyncio.Queue()
    channels = [Channel(*parse_endpoint(endpoint)) for endpoint in endpoints]
    writers: list[asyncio.Task[None]] = []
    try:
        for channel in channels:
            await channel.connect()
            writers.append(asyncio.create_task(_write_forever(channel, acknowledged)))
        async with asyncio.timeout(FAILOVER_TIMEOUT):
            yield acknowledged
    except TimeoutError:
        raise OarlockError(f"no write was acknowledged within {FAILOVER_TIMEOUT:g} s") from None
    finally:
        for writer in writers:
            writer.cancel()
        await asyncio.gather(*writers, return_exceptions=True)
        for channel in channels:
            await channel.close()


async def _write_forever(channel: Channel, acknowledged: asyncio.Queue[_AcknowledgedWrite]) -> None:
    request = rpc_pb2.PutRequest(key=b"failover", value=b"x" * 64).SerializeToString()

    def send() -> None:
        sent = time.monotonic()

        def done(_: bytes | None, error: RpcError | None) -> None:
            if error is None:
                acknowledged.put_nowait(_AcknowledgedWrite(sent, time.monotonic()))

        channel.call(PUT, request, done, timeout=WRITE_TIMEOUT)

    while True:
        send()
        await asyncio.sleep(SEND_INTERVAL)
