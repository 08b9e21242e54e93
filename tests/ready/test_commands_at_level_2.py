"""The commands for people, and the dashboard, work with a cluster that is still at feature level 2."""

from __future__ import annotations

import json
import threading

import pytest

import oarlock
from tests.cli.replica.test_dashboard import request
from tests.older_release import RELEASE_0_3, environment_of
from tests.polling import PATIENCE, insist
from tests.ready.dashboards import dashboard
from tests.ready.test_member import ADMIN, host  # noqa: F401
from tests.ready.test_upgrade import TODAY, run_client, running, serving

pytestmark = pytest.mark.processes


@pytest.mark.peers
def test_all_but_the_ids_of_jobs_work_before_an_upgrade(host, tmp_path_factory):  # noqa: F811
    def cli(line, code=0):
        return host.cli(f"replica {line} --config {ADMIN} --timeout {PATIENCE}", code)

    def unlock():
        with cluster.lock("report", ttl=3600, on_lost=(told := threading.Event()).set):
            cli("unlock report --yes")
            assert told.wait(PATIENCE)

    host.init()
    with running(oldest := environment_of(RELEASE_0_3, tmp_path_factory)):
        run_client(oldest)
    with serving(TODAY) as cluster:
        texts = cluster.dict("texts", str)
        texts.update({"banner": "hello", "old": "x"})
        cluster.queue("mail", int).put(1, delay=3600)
        assert "no client could read" in cli("call dict_set texts banner sale", 2)
        assert "loses its TTL" in cli("set texts banner sale")
        cli("delete texts old --yes")
        assert json.loads(cli("get texts")) == texts.copy() == {"banner": "sale"}
        assert "their limit is 1 GiB" in cli("limit 1GiB")
        listing = cli("jobs mail", 1)
        assert "No job is due: 1 job delayed, and the next is due in" in listing
        assert "oarlock replica upgrade" in listing
        with pytest.raises(oarlock.LockLost):
            unlock()

        with dashboard("--config", ADMIN) as address:

            def is_shown():
                rows = request(address, "structures")[1].get("queues", {}).get("rows", [])
                assert [(each["name"], each["delayed"], each["idle"]) for each in rows] == [("mail", 1, 0)]
                assert [each["name"] for each in request(address, "live")[1]["certificates"]] == ["member"]

            insist(is_shown)
