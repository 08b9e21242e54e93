"""A ready member that has run 0.3 has all commands with this release, for programs and for people."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

import oarlock.sync
from oarlock.library.named.state.kinds import ITEM_BYTES
from tests.older_release import RELEASE_0_3, environment_of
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
def test_all_commands_work_on_the_data_of_0_3(
    host: Host,  # noqa: F811
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    def cli(line: str, code: int = 0) -> str:
        return host.cli(f"replica {line} --config {ADMIN} --timeout {PATIENCE}", code)

    host.init()
    with running(old := environment_of(RELEASE_0_3, tmp_path_factory)):
        assert run_client(old) == f"1 {{'old': 'x'}} {ITEM_BYTES + 1}"
    with serving(TODAY) as cluster:
        texts = cluster.dict("texts", str)
        with cluster.transaction() as tx:
            tx.on(texts).set("new", "y", ttl=3600)
        cli("set texts new z")
        assert texts.ttl("new")
        assert json.loads(cli("get texts")) == texts.copy() == {"old": "x", "new": "z"}
        assert cluster.queue("mail", int).put(1)

        # The size of a key is now counted in bytes.
        cluster.counter("hits").budget(1)
        assert run_client(TODAY) == f"2 {{'old': 'x', 'new': 'z'}} {ITEM_BYTES + 2}"
        assert "admin.toml" in host.cli(f"replica upgrade --config {CLIENT}", 2)
        assert host.cli(f"replica upgrade --config {ADMIN}").strip() == "The cluster is at version 1."
