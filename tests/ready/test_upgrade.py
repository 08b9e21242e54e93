"""A ready member that has run 0.3 gets the new commands only when its operator says so."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

import oarlock.sync
from oarlock.library.named.state.kinds import ITEM_BYTES
from tests.older_release import RELEASE_0_3, RELEASE_0_4, environment_of
from tests.polling import PATIENCE
from tests.ready.test_member import ADMIN, CLIENT, MEMBER, Host, host  # noqa: F401

pytestmark = pytest.mark.processes

TODAY: dict[str, str] = {}
OLD_CLIENT = f"""
import oarlock.sync
with oarlock.sync.connect("{CLIENT}", request_timeout={PATIENCE}) as cluster:
    cluster.dict("texts", str).set("old", "x")
    print(cluster.counter("hits").add("é"), cluster.dict("texts", str).copy(), cluster.structures()[0].bytes)
"""


@contextmanager
def running(release: dict[str, str]) -> Iterator[None]:
    command = (sys.executable, "-m", "oarlock", "replica", "serve", "--config", MEMBER)
    with subprocess.Popen(command, env=os.environ | release) as member:
        try:
            yield
        finally:
            member.terminate()


@contextmanager
def serving(release: dict[str, str]) -> Iterator[oarlock.sync.Cluster]:
    with running(release), oarlock.sync.connect(CLIENT, request_timeout=PATIENCE) as cluster:
        yield cluster


def run_client(release: dict[str, str]) -> str:
    command = sys.executable, "-c", OLD_CLIENT
    return subprocess.check_output(command, env=os.environ | release, text=True).strip()


@pytest.mark.peers
def test_new_commands_wait_for_the_upgrade_that_their_error_names(
    host: Host,  # noqa: F811
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    oldest, old = (environment_of(each, tmp_path_factory) for each in (RELEASE_0_3, RELEASE_0_4))

    def transact(cluster: oarlock.sync.Cluster) -> None:
        with cluster.transaction() as tx:
            tx.on(cluster.dict("texts", str)).set("new", "y")

    def check_refusals(cluster: oarlock.sync.Cluster) -> None:
        texts = cluster.dict("texts", str)
        for call in (
            lambda: transact(cluster),
            lambda: texts.add("a", "x"),
            lambda: texts.expire("old", 1),
            lambda: texts.set("old", "x", keep_ttl=True),
            lambda: texts.budget(1),
        ):
            with pytest.raises(oarlock.WrongVersion, match=r"`oarlock replica upgrade --config admin\.toml`"):
                call()

    host.init()
    with running(oldest):
        assert run_client(oldest) == f"1 {{'old': 'x'}} {ITEM_BYTES + 1}"
        assert "upgrade the members to 0.4 first" in host.cli(f"replica list --config {CLIENT}", 2)
    with serving(TODAY) as cluster:
        check_refusals(cluster)
        assert "replica upgrade" in host.cli(f"replica call budget texts dict 1 --config {CLIENT}", 1)
        assert list(cluster.dict("texts", str).scan()) == [("old", "x")]
        host.cli(f"replica snapshot {MEMBER.with_suffix('.data')}")
    with serving(old):
        assert run_client(oldest) == f"2 {{'old': 'x'}} {ITEM_BYTES + 1}"
    with serving(TODAY) as cluster:
        assert "admin.toml" in host.cli(f"replica upgrade --config {CLIENT}", 2)
        assert "0.8 are enabled" in host.cli(f"replica upgrade --config {ADMIN}")
        transact(cluster)
        cluster.counter("hits").budget(1)
        assert run_client(oldest) == f"3 {{'old': 'x', 'new': 'y'}} {ITEM_BYTES + 2}"
        assert f"| {ITEM_BYTES + 2} | 1 " in " ".join(host.cli(f"replica list --config {CLIENT}").split())
