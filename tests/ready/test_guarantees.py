"""The README's guarantees hold for three ready members in real processes, over TLS."""

from contextlib import ExitStack
from pathlib import Path

import pytest

import oarlock.sync
from tests.polling import PATIENCE
from tests.ready.three_members import Members


@pytest.mark.promise
@pytest.mark.processes
def test_nothing_acknowledged_is_lost_when_the_leader_and_then_all_members_are_killed(tmp_path: Path) -> None:
    def kill(names: str) -> None:
        for name in names:
            members.processes[name].kill()
        for name in names:
            members.processes[name].wait()

    with ExitStack() as stack:
        members = Members(tmp_path, stack)
        cluster = stack.enter_context(oarlock.sync.connect(members.client_file, request_timeout=PATIENCE))
        reports, mail = cluster.counter("reports"), cluster.queue("mail", str)
        with cluster.lock("report", ttl=PATIENCE) as held:
            assert reports.add("ann") == 1
            mail.put("first")
            kill(leader := members.leader())
            assert reports.add("ann") == 2
            mail.put("second")
            with pytest.raises(oarlock.LockHeld), cluster.lock("report", timeout=0):
                pass
        kill("abc".replace(leader, ""))
        members.start("abc")
        assert reports.get("ann") == 2
        for item in ("first", "second"):
            with mail.take(timeout=PATIENCE) as job:
                assert job.item == item
        with cluster.lock("report") as later:
            assert later.token > held.token
