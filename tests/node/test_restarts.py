"""Replicas that are started again with other addresses, or beside a recovered member."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import pytest

from oarlock import Replica, recover
from oarlock.batteries import Dict
from oarlock.server.processes import PortReservation, http_get
from tests.polling import PATIENCE, comes_true

pytestmark = pytest.mark.slow


class Site:
    """Starts replicas on reserved ports."""

    def __init__(self, path: Path, ports: PortReservation) -> None:
        self.path = path
        self.ip = {name: f"http://127.0.0.1:{ports.take()}" for name in "abcd"}
        self.dns = {name: url.replace("127.0.0.1", "localhost") for name, url in self.ip.items()}
        self.monitor = ports.take()
        self.founders = {name: self.ip[name] for name in "abc"}
        self._replicas: list[Replica] = []

    def replica(self, name: str, directory: str = "", **options: object) -> Replica:
        data_dir = self.path / (directory or name)
        replica = Replica(Dict(), name=name, data_dir=data_dir, request_timeout=PATIENCE, **options)
        self._replicas.append(replica)
        return replica

    async def serve(self, *replicas: Replica) -> tuple[Replica, ...]:
        await asyncio.gather(*(each.start() for each in replicas))
        for each in replicas:
            await each.submit(Dict.set, "oar", 1)
        return replicas

    async def found(self) -> tuple[Replica, ...]:
        return await self.serve(*(self.replica(name, initial_cluster=self.founders) for name in "abc"))

    async def stop(self) -> None:
        await asyncio.gather(*(each.close() for each in self._replicas))
        self._replicas.clear()


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    with closing(PortReservation()) as ports:
        yield (site := Site(tmp_path, ports))
        await site.stop()


def addresses(replica: Replica) -> dict[str, str]:
    return {member.name: ",".join(member.peer_urls) for member in replica.members}


@pytest.mark.slow
async def test_a_member_that_joined_keeps_its_address_when_the_founders_change_theirs(site: Site) -> None:
    def joined() -> Replica:
        return site.replica("d", join=site.ip["a"], peer_url=site.ip["d"])

    a, _, _ = await site.found()
    await a.add_member("d", site.ip["d"])
    await site.serve(joined())
    await site.stop()
    renamed = {name: site.dns[name] for name in "abc"}
    founders = [site.replica(name, initial_cluster=renamed, listen=site.ip[name]) for name in "abc"]
    await site.serve(*founders, joined())

    async def is_recorded() -> None:
        """Each founder may record its own address, one after the other."""
        assert renamed.items() <= addresses(founders[0]).items()

    await comes_true(is_recorded)
    assert addresses(founders[0]) == renamed | {"d": site.ip["d"]}


@pytest.mark.parametrize("upgraded", [False, True])
async def test_an_unchanged_restart_is_no_move_although_the_log_spells_the_address_differently(
    site: Site, caplog: pytest.LogCaptureFixture, upgraded: bool
) -> None:
    async def start() -> tuple[Replica, ...]:
        views = {name: site.founders | {name: site.dns[name]} for name in "abc"}
        return await site.serve(
            *(site.replica(n, initial_cluster=views[n], listen=site.ip[n]) for n in "abc")
        )

    async def agree() -> None:
        assert addresses(first[0]) == addresses(first[1]) == addresses(first[2])

    first = await start()
    await comes_true(agree)
    before = addresses(first[0])
    await site.stop()
    for name in "abc" if upgraded else "":
        (site.path / name / "PEERS").unlink()  # 0.2 did not record its settings
    a, _, _ = await start()
    assert "has a new address" not in caplog.text
    assert addresses(a) == before


@pytest.mark.slow
async def test_the_old_address_of_a_name_is_not_dialed(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "oarlock")
    a, _, c = await site.found()
    await a.remove("c")
    await c.close()
    await a.add_member("c", site.ip["d"])
    (c,) = await site.serve(site.replica("c", "new", join=site.ip["a"], peer_url=site.ip["d"]))
    await site.stop()
    caplog.clear()
    (other,) = await site.serve(site.replica("x", initial_cluster={"x": site.ip["c"]}, cluster_token="other"))
    # A start ends only after each address of each peer has been tried.
    await site.serve(*(site.replica(name, initial_cluster=site.founders) for name in "ab"))
    assert f"at {site.ip['d']} is unreachable" in caplog.text
    assert f"at {site.ip['c']} rejected" not in caplog.text
    await other.submit(Dict.set, "oar", 2)


@pytest.mark.slow
async def test_a_start_waits_until_the_recovered_member_has_added_it(site: Site) -> None:
    a, b, c = await site.found()
    await asyncio.gather(b.close(), c.close())
    await site.stop()
    latest, _, earliest = sorted("abc", key=lambda name: -recover(site.path / name, dry_run=True).index)
    recover(site.path / latest)
    (a,) = await site.serve(site.replica(latest, initial_cluster=site.founders))
    b = site.replica(earliest, initial_cluster=site.founders, monitor=site.monitor)
    start = asyncio.create_task(b.start())

    async def waits() -> None:
        status, page = await http_get(site.monitor, "/status")
        assert status == 200
        assert "add it first" in json.loads(page)["waiting"]

    await comes_true(waits)
    assert not start.done()
    await a.add_member(earliest, site.ip[earliest])
    await asyncio.wait_for(start, PATIENCE)
    assert await b.query(Dict.get, "oar") == 1
