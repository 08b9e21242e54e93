"""The load generator against a server with known behaviour."""

import asyncio
import time
from collections.abc import AsyncIterator

import pytest

import oarlock.cli.loadgen.load as load_module
from oarlock.cli.loadgen import Load, Operation, run_load
from oarlock.cli.loadgen.clients import GRANT, KEEP_ALIVE, BenchmarkState
from oarlock.cli.loadgen.failover import STATUS, leader_endpoint, measure_failover, measure_leader_transfer
from oarlock.cli.loadgen.requests import PUT, RANGE, TXN
from oarlock.errors import OarlockError, UsageError
from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import Call, RpcError, Server, ServerStream, StatusCode
from oarlock.server.processes import HOST
from tests.polling import PATIENCE, comes_below, comes_true


class Fake:
    """A server that counts puts and ranges and answers at once, or refuses them while `broken`."""

    def __init__(self, member_id: int = 1, leader: int = 1) -> None:
        self.member_id, self.leader = member_id, leader
        self.requests: list[bytes] = []
        self.in_flight = self.most_in_flight = 0
        self.broken = False
        self.server = Server()
        self.server.add_unary(PUT, self.answer)
        self.server.add_unary(RANGE, self.answer)
        self.server.add_unary(STATUS, self.status)
        self.server.add_unary(GRANT, lambda call, message: call.reply(b""))
        self.server.add_stream(KEEP_ALIVE, self.renew)
        self.endpoint = ""

    async def start(self) -> None:
        host, port = await self.server.listen(HOST, 0)
        self.endpoint = f"{host}:{port}"

    def answer(self, call: Call, message: bytes) -> None:
        if self.broken:
            call.fail(StatusCode.UNAVAILABLE, "etcdserver: no leader")
            return
        self.requests.append(message)
        self.in_flight += 1
        self.most_in_flight = max(self.most_in_flight, self.in_flight)
        asyncio.get_running_loop().call_soon(self.reply, call)

    def reply(self, call: Call) -> None:
        self.in_flight -= 1
        call.reply(b"")

    async def renew(self, stream: ServerStream) -> None:
        async for message in stream.messages():
            if self.broken:
                raise RpcError(StatusCode.UNAVAILABLE, "etcdserver: no leader")
            self.requests.append(message)
            await stream.send(b"")

    def status(self, call: Call, message: bytes) -> None:
        header = rpc_pb2.ResponseHeader(member_id=self.member_id)
        call.reply(rpc_pb2.StatusResponse(header=header, leader=self.leader).SerializeToString())


@pytest.fixture
async def fake() -> AsyncIterator[Fake]:
    one = Fake()
    await one.start()
    yield one
    await one.server.close(0)


async def test_exactly_the_requested_number_of_requests_is_sent(fake: Fake) -> None:
    load = Load(operation=Operation.PUT, endpoints=(fake.endpoint,), clients=7, connections=3, total=100)
    report = await run_load(load)
    assert (report.answered, report.failed, len(fake.requests)) == (100, 0, 100)
    assert report.latency.max > 0
    sizes = {len(rpc_pb2.PutRequest.FromString(request).value) for request in fake.requests}
    assert sizes == {256}


async def test_exactly_the_requested_number_of_renewals_is_sent(fake: Fake) -> None:
    load = Load(operation=Operation.KEEP_ALIVE, endpoints=(fake.endpoint,), clients=7, total=100)
    report = await run_load(load)
    assert (report.answered, report.failed, len(fake.requests)) == (100, 0, 100)


async def test_a_stream_of_renewals_that_fails_is_opened_again(fake: Fake) -> None:
    fake.broken = True
    load = Load(operation=Operation.KEEP_ALIVE, endpoints=(fake.endpoint,), clients=7, total=20)
    report = await run_load(load)
    assert (report.answered, report.failed) == (0, 20)


async def test_every_client_has_one_request_in_flight(fake: Fake) -> None:
    load = Load(operation=Operation.RANGE, endpoints=(fake.endpoint,), clients=20, connections=1, total=400)
    await run_load(load)
    assert 1 < fake.most_in_flight <= 20


async def test_a_load_ends_after_its_duration(fake: Fake) -> None:
    load = Load(operation=Operation.PUT, endpoints=(fake.endpoint,), clients=2, seconds=0.2)
    shown: list[int] = []
    report = await run_load(load, shown.append)
    assert report.seconds >= 0.2
    assert report.answered == pytest.approx(report.per_second * report.seconds)
    assert shown == sorted(shown)
    assert fake.in_flight == 0


async def test_a_cancelled_load_ends(fake: Fake, monkeypatch: pytest.MonkeyPatch) -> None:
    runs: list[BenchmarkState] = []
    monkeypatch.setattr(
        load_module, "BenchmarkState", lambda *args: runs.append(BenchmarkState(*args)) or runs[-1]
    )
    load = Load(operation=Operation.PUT, endpoints=(fake.endpoint,), clients=5, seconds=60)
    running = asyncio.create_task(run_load(load))
    while len(fake.requests) < 20:  # noqa: ASYNC110
        await asyncio.sleep(0)
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    await asyncio.wait_for(runs[0].finished.wait(), PATIENCE)  # no client tries again and again


async def test_the_warm_up_is_not_measured(fake: Fake) -> None:
    load = Load(operation=Operation.PUT, endpoints=(fake.endpoint,), total=50, warmup_seconds=0.1)
    report = await run_load(load)
    assert report.answered == 50
    assert len(fake.requests) > 50


async def test_failures_are_counted_by_message_and_cause_no_busy_loop(fake: Fake) -> None:
    fake.broken = True
    load = Load(operation=Operation.PUT, endpoints=(fake.endpoint,), clients=2, connections=2, seconds=0.3)

    async def run_until_a_response_arrives_in_time():
        report = await run_load(load)
        assert report.answered or report.failed
        return report

    report = await comes_true(run_until_a_response_arrives_in_time)
    assert report.answered == 0
    ((message, count),) = report.errors.items()
    assert "etcdserver: no leader" in message
    assert 0 < count == report.failed < 50


async def test_an_stm_client_reads_again_after_a_conflict_and_counts_one_request() -> None:
    requests: list[rpc_pb2.TxnRequest] = []

    def answer(call: Call, message: bytes) -> None:
        requests.append(rpc_pb2.TxnRequest.FromString(message))
        found = rpc_pb2.ResponseOp(response_range=rpc_pb2.RangeResponse())
        accepted = len(requests) != 2
        call.reply(rpc_pb2.TxnResponse(succeeded=accepted, responses=[found]).SerializeToString())

    server = Server()
    server.add_unary(TXN, answer)
    host, port = await server.listen(HOST, 0)
    report = await run_load(Load(operation=Operation.STM, endpoints=(f"{host}:{port}",), total=1))
    await server.close(0)
    assert (report.answered, report.failed) == (1, 0)
    read, refused, again, written = requests
    assert read == again
    assert refused == written
    assert written.success[0].request_put.key == read.success[0].request_range.key


async def test_an_unreachable_endpoint_is_an_error() -> None:
    with pytest.raises(RpcError):
        await run_load(Load(operation=Operation.PUT, endpoints=(f"{HOST}:1",), total=1))


@pytest.mark.parametrize(
    "wrong",
    [
        {"endpoints": ()},
        {"clients": 0},
        {"connections": 0},
        {"connections": 2},
        {"total": 0},
        {"value_size": -1},
    ],
)
def test_an_invalid_load_is_refused(wrong: dict[str, object]) -> None:
    good: dict[str, object] = {"operation": Operation.PUT, "endpoints": ("h:1",), "clients": 1, "total": 1}
    with pytest.raises(UsageError):
        Load(**{**good, **wrong})  # type: ignore[arg-type]


async def test_the_leader_is_the_member_that_reports_itself_as_leader() -> None:
    follower, leader = Fake(member_id=1, leader=2), Fake(member_id=2, leader=2)
    for member in (follower, leader):
        await member.start()
    endpoints = [f"{HOST}:1", follower.endpoint, leader.endpoint]
    assert await leader_endpoint(endpoints) == leader.endpoint
    leader.leader = 0
    with pytest.raises(OarlockError, match="no leader within"):
        await leader_endpoint(endpoints, timeout=0.2)
    for member in (follower, leader):
        await member.server.close(0)


async def test_failover_is_measured_to_the_first_write_that_was_sent_after_the_kill(fake: Fake) -> None:
    outage = 0.3

    def kill() -> None:
        fake.broken = True
        asyncio.get_running_loop().call_later(outage, setattr, fake, "broken", False)

    async def beyond() -> float:
        began = time.monotonic()
        seconds = await measure_failover([fake.endpoint], kill)
        assert outage <= seconds < time.monotonic() - began
        return seconds - outage

    await comes_below(0.5, beyond)


async def test_a_shutdown_is_measured_by_the_longest_gap_between_acknowledgements(fake: Fake) -> None:
    """Writes refused in the meantime do not count, and neither does the time that the shutdown took."""

    async def stop() -> None:
        began = asyncio.get_running_loop().time()
        for outage in (0.1, 0.3, 0.1):
            fake.broken = True
            # This round trip lets earlier acknowledgements arrive. A late one would shorten the gap.
            await leader_endpoint([fake.endpoint])
            await asyncio.sleep(outage)
            fake.broken = False
            asked = len(fake.requests)
            while len(fake.requests) == asked:  # noqa: ASYNC110 (nothing signals the load's progress)
                await asyncio.sleep(0.1)
        nonlocal took
        took = asyncio.get_running_loop().time() - began

    took = 0.0
    seconds = await measure_leader_transfer([fake.endpoint], stop)
    assert 0.3 <= seconds < took, "the longest outage, not the sum of all"
