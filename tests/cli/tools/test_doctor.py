"""`oarlock doctor` finds every member, prints what is wrong, and sets the exit code accordingly.

tests/runtime/test_doctor.py tests the findings themselves.
"""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from oarlock.server.processes import ProcessCluster
from tests.cli.conftest import UNSYNCED, Oarlock, running
from tests.polling import insist
from tests.slow_writes import outweigh_slow_writes

pytestmark = pytest.mark.processes


@pytest.fixture
def three(tmp_path: Path) -> Iterator[ProcessCluster]:
    yield from running(ProcessCluster(tmp_path, flags=UNSYNCED))


def test_one_endpoint_is_enough_to_diagnose_the_whole_cluster(
    three: ProcessCluster, oarlock: Oarlock
) -> None:
    def doctor(*more: str) -> tuple[int, str, str]:
        return oarlock("doctor", "--endpoints", three.endpoints[0], *more)

    def nothing_is_wrong() -> None:
        asyncio.run(outweigh_slow_writes(three))
        code, out, err = doctor()
        assert (code, err) == (0, ""), out
        for member in three.members:
            assert f"{member.endpoint}: {member.name} (" in out
        assert "Nothing is wrong." in out

    def quorum_is_lost() -> None:
        code, out, err = doctor()
        assert (code, err) == (1, "")
        assert f"{three.endpoints[2]}: Connection refused" in out
        assert "CRITICAL  quorum lost: 1 of 3 voters answer" in out

    insist(nothing_is_wrong)  # something may be wrong for a moment after the start
    for member in three.members[1:]:
        member.kill()
    insist(quorum_is_lost)  # the leader notices after an election timeout
    code, out, _ = doctor("-w", "json")
    assert code == 1
    assert "critical" in {finding["severity"] for finding in json.loads(out)}
    code, out, _ = oarlock("endpoint", "status", "--cluster", "--endpoints", three.endpoints[0])
    assert (code, out.count("\n")) == (1, 1), "the list of members needs no quorum"
    _, _, err = oarlock("get", "k", "--command-timeout", "200ms", "--endpoints", three.endpoints[0])
    assert err.endswith("; run `oarlock doctor` to find the reason\n")
    three.members[0].freeze()
    code, out, _ = doctor("--timeout", "200ms")
    assert code == 1
    assert f"{three.endpoints[0]}: timed out" in out


def test_a_server_other_than_oarlock_is_reported_as_such(oarlock: Oarlock, etcd_endpoint: str) -> None:
    code, out, err = oarlock("doctor", "--endpoints", etcd_endpoint)
    assert (code, err) == (1, "")
    assert "HTTP 404 for /status: not an Oarlock server, or an old version" in out


@pytest.fixture
def etcd_endpoint(tmp_path: Path, etcd_binary: str) -> Iterator[str]:
    program = (etcd_binary, "--log-level", "error")
    for cluster in running(ProcessCluster(tmp_path, size=1, program=program, flags=UNSYNCED)):
        yield cluster.endpoints[0]


def test_an_invalid_endpoint_is_wrong_usage(oarlock: Oarlock) -> None:
    code, _, err = oarlock("doctor", "--endpoints", "http://[::1")
    assert code == 2
    assert err.count("\n") == 1
