"""A ready member that has run 0.3 gets the new commands only when its operator says so."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

import oarlock.sync
from oarlock.library.named.kinds import ITEM_BYTES
from tests.older_release import environment_of
from tests.polling import PATIENCE
from tests.ready.test_member import ADMIN, CLIENT, MEMBER, Host, host  # noqa: F401

pytestmark = pytest.mark.processes

OLD_CLIENT = f"""
import oarlock.sync
with oarlock.sync.connect("{CLIENT}", request_timeout={PATIENCE}) as cluster:
    cluster.dict("texts", str).set("old", "x")
    print(cluster.counter("hits").add("é"), cluster.dict("texts", str).copy(), cluster.structures()[0].bytes)
"""


@contextmanager
def serving(environment: dict[str, str]) -> Iterator[oarlock.sync.Cluster]:
    command = (sys.executable, "-m", "oarlock", "replica", "serve", "--config", MEMBER)
    with subprocess.Popen(command, env=environment) as member:
        try:
            with oarlock.sync.connect(CLIENT, request_timeout=PATIENCE) as cluster:
                yield cluster
        finally:
            member.terminate()


@pytest.mark.peers
def test_new_commands_wait_for_the_upgrade_that_their_error_names(
    host: Host,  # noqa: F811
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    new, old = dict(os.environ), os.environ | environment_of("10075acc", tmp_path_factory)

    def run_old_client() -> str:
        return subprocess.check_output((sys.executable, "-c", OLD_CLIENT), env=old, text=True).strip()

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
    with serving(old) as cluster:
        assert run_old_client() == f"1 {{'old': 'x'}} {ITEM_BYTES + 1}"
        check_refusals(cluster)
        assert "are not enabled" in host.cli(f"replica upgrade --config {ADMIN}", 1)
    with serving(new) as cluster:
        check_refusals(cluster)
        assert "replica upgrade" in host.cli(f"replica call budget texts dict 1 --config {CLIENT}", 1)
        assert list(cluster.dict("texts", str).scan()) == [("old", "x")]
        host.cli(f"replica snapshot {MEMBER.with_suffix('.data')}")
    with serving(old):
        assert run_old_client() == f"2 {{'old': 'x'}} {ITEM_BYTES + 1}"
    with serving(new) as cluster:
        assert "admin.toml" in host.cli(f"replica upgrade --config {CLIENT}", 2)
        assert "0.4 are enabled" in host.cli(f"replica upgrade --config {ADMIN}")
        transact(cluster)
        cluster.counter("hits").budget(1)
        assert run_old_client() == f"3 {{'old': 'x', 'new': 'y'}} {ITEM_BYTES + 2}"
        assert f"| {ITEM_BYTES + 2} | 1 " in " ".join(host.cli(f"replica list --config {CLIENT}").split())
