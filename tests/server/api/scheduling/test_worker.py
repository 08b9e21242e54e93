"""Few worker threads for many clients: each gets its turn, except those that have disconnected."""

import asyncio
import threading
from collections.abc import Callable
from typing import Any

import pytest

from oarlock.errors import Busy
from oarlock.rpc.grpc import RpcError
from oarlock.server.api.scheduling.worker import WAITING_MAX, Worker

PATIENCE = 60


class Asked:
    """The part of a call that the test needs."""

    def __init__(self, port: int) -> None:
        self.peer = f"ipv4:127.0.0.1:{port}"
        self.cancelled = False
        self.writable = True


class Jobs:
    """Jobs that wait until the test releases them, and record that they ran."""

    def __init__(self) -> None:
        self.gate = threading.Event()
        self.done: list[str] = []

    def named(self, name: str) -> Callable[[], str]:
        def job() -> str:
            assert self.gate.wait(PATIENCE)
            self.done.append(name)
            return name

        return job


@pytest.fixture
def jobs() -> Any:
    made = Jobs()
    yield made
    made.gate.set()


async def test_a_client_with_long_jobs_leaves_a_thread_to_the_others(jobs: Jobs) -> None:
    work, greedy = Worker(threads=2), Asked(1)
    many = [work.run(greedy, jobs.named("greedy")) for _ in range(10)]
    for port in range(2, 5):
        assert await work.run(Asked(port), lambda: "served") == "served"
    assert work.busy
    assert not jobs.done
    jobs.gate.set()
    assert await asyncio.gather(*many) == ["greedy"] * 10
    await asyncio.sleep(0)
    assert not work.busy


async def test_a_client_with_one_job_does_not_wait_for_all_jobs_of_another(jobs: Jobs) -> None:
    work, greedy = Worker(), Asked(1)
    many = [work.run(greedy, jobs.named("greedy")) for _ in range(10)]
    one = work.run(Asked(2), jobs.named("modest"))
    jobs.gate.set()
    await asyncio.gather(one, *many)
    assert jobs.done.index("modest") <= 2


async def test_when_too_many_jobs_wait_the_flooding_client_is_refused(jobs: Jobs) -> None:
    work, greedy = Worker(threads=2), Asked(1)
    flood = [work.run(greedy, jobs.named("greedy")) for _ in range(WAITING_MAX + 2)]
    modest = work.run(Asked(2), lambda: "served")
    with pytest.raises(Busy):
        await flood[-1]
    assert await modest == "served"
    greedy.cancelled = True
    jobs.gate.set()
    outcomes = await asyncio.gather(*flood, return_exceptions=True)
    assert outcomes[0] == "greedy"
    assert sum(isinstance(each, Busy) for each in outcomes) == 2, (
        "the second one made room for another client"
    )


async def test_jobs_of_disconnected_clients_are_skipped(jobs: Jobs) -> None:
    work, gone = Worker(), Asked(1)
    first, second, third = (work.run(gone, jobs.named(name)) for name in "abc")
    third.cancel()
    gone.cancelled = True
    jobs.gate.set()
    assert await first == "a"
    with pytest.raises(RpcError, match="disconnected"):
        await second
    assert jobs.done == ["a"]


async def test_a_failing_job_affects_only_its_client() -> None:
    work = Worker()
    failing = [work.run(Asked(port), lambda: 1 // 0) for port in range(3)]
    for each in failing:
        with pytest.raises(ZeroDivisionError):
            await each
    assert await work.run(Asked(0), lambda: "served") == "served"


async def test_a_client_that_does_not_read_its_answers_gets_no_more() -> None:
    work, slow, done = Worker(), Asked(1), list[str]()
    slow.writable = False
    later = work.run(slow, lambda: done.append("slow"))
    await work.run(Asked(2), lambda: done.append("other"))
    slow.writable = True
    await later
    assert done == ["other", "slow"]


async def test_an_answer_is_delivered_before_the_client_is_asked_whether_it_takes_another() -> None:
    work, client, done = Worker(), Asked(1), list[str]()

    def fill(answer: asyncio.Future[str]) -> None:
        done.append(answer.result())
        client.writable = False

    first, second = (work.run(client, lambda name=name: name) for name in "ab")  # type: ignore[misc]
    first.add_done_callback(fill)
    await first
    await work.run(Asked(2), lambda: None)
    assert not second.done()
    client.writable = True
    assert await second == "b"
