"""Real members in network namespaces: slow links, and a name whose lookups hang."""

import json
import shutil
import subprocess
import sys

import pytest

from tests.settings import TIMED

NAMESPACES = ("unshare", "--map-root-user", "--net", "--mount", "--pid", "--mount-proc", "--kill-child")


def findings_of(scenario: str) -> dict:
    if not shutil.which("tc") or subprocess.run((*NAMESPACES, "true"), capture_output=True).returncode:
        pytest.skip("takes iproute2, and the right to make network namespaces")
    # A busy machine may pause a member for longer than the default timeout. A transfer takes longer still.
    patience = () if TIMED else ("--election-timeout", "2")
    command = (*NAMESPACES, sys.executable, "-m", "tests.integration.bad_network", scenario, *patience)
    done = subprocess.run(command, capture_output=True, text=True, timeout=240)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


@pytest.mark.lengthy
@pytest.mark.peers
@pytest.mark.parametrize("scenario", ["server", "ready"])
def test_the_largest_command_crosses_slow_links_without_an_election(scenario: str) -> None:
    found = findings_of(scenario)
    assert found["new_terms"] == 0
    if TIMED:
        assert found["copies_per_follower"] <= 2  # the leader repeats an entry if a connection is replaced
        assert found["longest_read_seconds"] < 2.0
        assert found["failover_seconds"] < 0.5


@pytest.mark.lengthy
@pytest.mark.peers
def test_a_name_whose_lookups_hang_does_not_take_the_quorum_from_the_other_members() -> None:
    findings = findings_of("dead-name")["findings"]
    assert any(each.startswith("on c ") and "the name a.test hangs" in each for each in findings), findings
