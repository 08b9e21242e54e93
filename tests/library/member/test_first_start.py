"""What a newcomer is told who starts too few members, or aims `oarlock doctor` at the wrong port."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest

import oarlock
from oarlock import cli
from oarlock.cli.tools import doctor
from tests.harness.members import Members
from tests.library import test_replica
from tests.library.counters import counter_for
from tests.library.test_replica import Counter
from tests.library.test_secret import OLD, alone, warnings_in
from tests.polling import PATIENCE, eventually, until
from tests.setups.setup import Setup
from tests.unused import unused_address

_skip_disk_syncs = test_replica._skip_disk_syncs
team = test_replica.team

pytestmark = pytest.mark.slow


@contextlib.asynccontextmanager
async def two_of_three(team: Members, **options: Any) -> AsyncIterator[oarlock.Replica[Counter]]:
    async with team.make("a", **options) as a, team.make("b", **options):
        await until(lambda: team.peers["b"] not in a.status().waiting)
        yield a


@pytest.mark.parametrize("build", [None, "1"])
@pytest.mark.parametrize("sqlite", [False, True])
async def test_each_call_says_that_a_new_cluster_needs_the_third_member(
    team: Members, build: str | None, sqlite: bool
) -> None:
    team.machine = machine = counter_for(Setup(sqlite=sqlite), snapshots=True)
    async with two_of_three(team, build=build) as a:
        hasty = a.within(0.05)
        for call in (
            lambda: hasty.submit(machine.add, 1),
            lambda: hasty.query(machine.read),
            lambda: a.wait_for_leader(0.05),
        ):
            with pytest.raises(oarlock.RequestTimeout, match="a new cluster needs all three") as raised:
                await call()
            assert f"It waits for c at {team.peers['c']}" in str(raised.value)
            assert "majority" not in str(raised.value)


@pytest.mark.processes
@pytest.mark.parametrize("build", [None, "1"])
async def test_the_workers_of_a_shared_member_are_told_too(
    team: Members, setup: Setup, build: str | None
) -> None:
    team.machine = machine = counter_for(setup, snapshots=True)
    async with team.make("a", build=build, shared=True) as a:
        hasty = a.within(0.2)
        for call in (lambda: hasty.submit(machine.add, 1), lambda: hasty.query(machine.read)):

            async def says_why(call: Any = call) -> bool:
                """On a busy machine, the worker may give up before its member has answered."""
                with pytest.raises(oarlock.RequestTimeout) as raised:
                    await call()
                return "a new cluster needs all three" in str(raised.value)

            await eventually(says_why)


async def test_a_newcomer_to_a_cluster_that_has_not_formed_is_not_told_of_a_majority(
    team: Members, caplog: pytest.LogCaptureFixture
) -> None:
    url = f"http://127.0.0.1:{team.ports.take()}"
    newcomer = team.make("d", initial_cluster=None, peer_url=url, join=[team.peers["a"]], add_self=True)
    settings = {"data_dir": team.directory / "a", "initial_cluster": team.peers, "add_self": True}
    async with oarlock.Replica(Counter(), name="a", request_timeout=0.1, **settings), team.make("b"):
        await until(lambda: "waiting for c" in caplog.text)
        starting = asyncio.create_task(newcomer.start())
        await until(lambda: "first needs its initial members (not reachable: c)" in caplog.text)
        assert "majority" not in caplog.text
        starting.cancel()
        await asyncio.wait([starting])
        await newcomer.close()


async def test_a_later_start_names_the_members_that_a_majority_lacks(team: Members) -> None:
    await team.start("abc")
    await team.close()
    async with team.make("a") as a:
        with pytest.raises(oarlock.RequestTimeout, match=r"no majority .* no connection to b, c$"):
            await a.within(0.05).submit(Counter.add, 1)


async def test_the_last_member_that_runs_names_those_that_are_down(team: Members) -> None:
    a = await team.start("bca")
    for name in "bc":
        await team.running[name].close()
    await until(lambda: not any(each.connection and each.connection.connected for each in a.status().peers))
    hasty = a.within(0.05)
    for call in (lambda: hasty.submit(Counter.add, 1), lambda: hasty.query(Counter.read)):
        with pytest.raises(oarlock.RequestTimeout, match=r"no majority .* no connection to b, c$"):
            await call()


@pytest.mark.parametrize("secret", [None, OLD])
@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_the_doctor_at_a_peer_port_is_sent_to_the_monitoring_port(
    team: Members,
    secret: str | None,
    scheme: str,
    caplog: pytest.LogCaptureFixture,
    capsys: pytest.CaptureFixture[str],
) -> None:
    endpoint = team.peers["a"].replace("http", scheme)

    def complaints() -> list[str]:
        return [each for each in warnings_in(caplog) if "connection from" in each]

    async with alone(team, secret=secret):
        doctor.report(await doctor.gather((endpoint,), PATIENCE), "simple")
        await until(complaints)
    if scheme == "http":  # With https, the handshake fails first.
        assert "monitor=" in capsys.readouterr().out
    [complaint] = complaints()
    assert "it speaks HTTP" in complaint
    assert "monitor=" in complaint
    assert "secret" not in complaint


def test_the_doctor_names_the_argument_if_nobody_answers(capsys: pytest.CaptureFixture[str]) -> None:
    assert cli.run(["doctor", "--endpoints", unused_address()]) == 1
    assert "monitor=" in capsys.readouterr().out
