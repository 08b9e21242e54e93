"""The buttons of `oarlock demo --lab`: they reach the demo's processes, and nothing else."""

import json
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from oarlock.cli.etcd.demo_lab import Buttons
from oarlock.lab.site import Site
from oarlock.server.processes import ProcessCluster
from tests.cli.conftest import UNSYNCED
from tests.lab.test_site import ask


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ProcessCluster]:
    cluster = ProcessCluster(tmp_path, size=1, flags=UNSYNCED)
    yield cluster
    cluster.close()


@pytest.fixture
async def site(cluster: ProcessCluster) -> AsyncIterator[Site]:
    site = Site(more={"/process": Buttons(cluster).press})
    await site.start()
    yield site
    await site.close()


async def press(site: Site, name: str, act: str, **headers: str) -> int:
    return (await ask(site, "POST", "/process", json.dumps({"name": name, "act": act}), **headers))[0]


@pytest.mark.processes
async def test_a_process_is_started_paused_continued_and_killed(site: Site, cluster: ProcessCluster) -> None:
    (member,) = cluster.members
    for act, state in (("start", (True, False)), ("pause", (True, True)), ("continue", (True, False))):
        assert await press(site, "m1", act) == 200
        assert (member.running, member.stopped) == state
        assert await press(site, "m1", act) == 409, "it is in that state already"
    assert await press(site, "m1", "kill") == 200
    assert not member.running


async def test_everything_else_is_refused(site: Site, cluster: ProcessCluster) -> None:
    assert await press(site, "m2", "start") == 409
    assert await press(site, "m1", "terminate") == 409
    assert await press(site, "m1", "start", origin="http://example.com") == 403
    assert await press(site, "m1", "start", host="example.com") == 403
    assert await press(site, "m1", "start", **{"content-type": "text/plain"}) == 405
    assert (await ask(site, "GET", "/process"))[0] == 405
    assert (await ask(site, "POST", "/process", "[]"))[0] == 400
    assert not cluster.members[0].running
