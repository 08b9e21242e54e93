"""The view of a running cluster: real members, killed and paused, and what the page is told about them."""

import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from oarlock.client import Client
from oarlock.errors import UsageError
from oarlock.lab.site import Site, live_pages
from oarlock.monitoring import doctor
from oarlock.server.demo_certificates import DemoCertificates
from oarlock.server.processes import MemberProcess, ProcessCluster
from oarlock.web.live import Live
from tests.lab.test_site import ask
from tests.polling import PATIENCE, comes_below, comes_true
from tests.slow_writes import outweigh_slow_writes

pytestmark = pytest.mark.processes

UNSYNCED = ("--unsafe-no-fsync",)
SECRET = "swordfish"
OF_NOW = {"role", "term", "last", "commit", "missing", "heard"}
"""Fields that only a member that answers has."""


@pytest.fixture(autouse=True)
def no_disk_is_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, one delayed write would leave a warning in the headline for the rest of the test."""
    monkeypatch.setattr(doctor, "_SLOW_WRITE_SHARE", math.inf)


@pytest.fixture
async def three(tmp_path: Path) -> AsyncIterator[ProcessCluster]:
    async with ProcessCluster(tmp_path, flags=UNSYNCED) as cluster:
        await outweigh_slow_writes(cluster)
        yield cluster


def leading(view: dict[str, Any]) -> list[str]:
    return [row["name"] for row in view["members"] if row.get("role") == "leader"]


def seen(live: Live, claim: Callable[[dict[str, Any]], bool]) -> Awaitable[dict[str, Any]]:
    """The first view of which the claim is true."""

    async def look() -> dict[str, Any]:
        view = live.view()
        assert claim(view), view
        return view

    return comes_true(look)


def elected(view: dict[str, Any]) -> bool:
    return any("was elected leader" in point["text"] for point in view["story"])


def fine(view: dict[str, Any]) -> bool:
    return (
        view["severity"] == "fine" and len(view["members"]) == 3 and len(leading(view)) == 1 and elected(view)
    )


async def test_the_story_names_members_instead_of_their_ids(three: ProcessCluster) -> None:
    def named(view: dict[str, Any]) -> bool:
        """A member's name is known once one of the answers has it."""
        texts = [point["text"] for point in view["story"]]
        return fine(view) and not any(row["id"] in text for row in view["members"] for text in texts)

    async with Live(three.endpoints) as live:
        view = await seen(live, named)
        assert any("m1" in point["text"] for point in view["story"])


async def test_a_killed_leader_and_its_successor_are_named(three: ProcessCluster) -> None:
    async with Live(three.endpoints[:1]) as live:
        killed: list[MemberProcess] = []

        async def seconds() -> float:
            for member in killed:
                member.start()
            view = await seen(live, fine)
            old = leading(view)[0]
            killed[:] = [member for member in three.members if member.name == old]
            killed[0].kill()
            began = time.monotonic()
            view = await seen(live, lambda view: view["headline"].endswith(f". {old} does not answer."))
            assert view["headline"].startswith(f"{leading(view)[0]} is the leader of term ")
            assert leading(view) != [old]
            return time.monotonic() - began

        await comes_below(2.0, seconds)


async def test_without_a_majority_the_first_line_says_so_and_nothing_old_is_current(
    three: ProcessCluster,
) -> None:
    async with Live(three.endpoints) as live:
        await seen(live, fine)
        three.members[0].kill()
        three.members[1].freeze()  # its machine still accepts connections
        view = await seen(live, lambda view: view["headline"].startswith("Quorum lost: 1 of 3 voters"))
        assert view["severity"] == "critical"
        assert leading(view) == []
        for row in view["members"]:
            if row["name"] == "m3":
                assert not row["problem"]
                assert row["seconds_ago"] < PATIENCE
            else:
                assert row["problem"]
                assert "in term" in row["before"]
                assert not OF_NOW & row.keys()
        three.members[2].kill()
        view = await seen(live, lambda view: view["headline"] == "None of 3 members answers.")
        assert not any(OF_NOW & row.keys() for row in view["members"])
        assert elected(view), "the past is kept"


async def test_keys_and_values_never_reach_the_page_or_the_ticket(three: ProcessCluster) -> None:
    async with Live(three.endpoints) as live, Client(three.endpoints, timeout=PATIENCE) as client:
        await client.put(f"key-{SECRET}", f"value-{SECRET}")
        await client.get(f"key-{SECRET}")
        leader = leading(await seen(live, fine))[0]
        next(member for member in three.members if member.name == leader).kill()
        await seen(live, lambda view: view["headline"].endswith(f". {leader} does not answer."))
        site = Site(more=live_pages(live))
        await site.start()
        try:
            for path in ("/live", "/ticket"):
                status, body = await ask(site, "GET", path)
                assert status == 200
                assert f"{leader} does not answer" in body
                assert SECRET not in body
        finally:
            await site.close()


async def test_a_cluster_with_client_certificates_is_shown_with_those(tmp_path: Path) -> None:
    tls = DemoCertificates(tmp_path)
    cluster = ProcessCluster(tmp_path / "cluster", size=1, flags=UNSYNCED, tls=tls)
    known = Live(cluster.endpoints, tls.context(protocols=()))
    unknown = Live([f"https://{cluster.endpoints[0]}"])
    async with cluster, known, unknown:
        assert leading(await seen(known, elected)) == ["m1"]
        view = await seen(unknown, lambda view: view["severity"] == "critical")
        assert "certificate" in view["members"][0]["problem"]


async def test_an_address_that_is_no_member_is_a_problem_and_not_a_crash() -> None:
    site = Site()
    await site.start()
    async with Live([urlsplit(site.url).netloc]) as live:
        view = await seen(live, lambda view: view["headline"] == "The only known member does not answer.")
        assert "not an Oarlock server" in view["members"][0]["problem"]
    await site.close()
    with pytest.raises(UsageError, match="expected host:port"):
        Live(["http://[::1"])
