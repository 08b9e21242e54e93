"""`oarlock check perf` and `check datascale`, and etcdctl's against Oarlock's server."""

import subprocess

import pytest

from oarlock.server.processes import ProcessCluster
from tests.cli.conftest import Oarlock

pytestmark = pytest.mark.processes


def test_a_cluster_keeps_up_with_a_small_load(oarlock: Oarlock, member: ProcessCluster) -> None:
    endpoint = f"--endpoints={member.endpoints[0]}"
    _, out, _ = oarlock("check", "perf", endpoint, "--duration", "1s", "--auto-compact", "--auto-defrag")
    # On a busy machine the checks may fail, so only their names are compared.
    assert [line.split(": ")[1].split()[0] for line in out.splitlines()[:-1]] == [
        *("0", "Throughput", "Slowest", "Stddev")
    ]
    assert out.splitlines()[-1] in ("PASS", "FAIL")
    assert oarlock("get", "", "--prefix", endpoint) == (0, "", "")


def test_a_prefix_with_keys_is_left_alone(oarlock: Oarlock, member: ProcessCluster) -> None:
    endpoint = f"--endpoints={member.endpoints[0]}"
    oarlock("put", "mine/1", "x", endpoint)
    code, out, err = oarlock("--endpoints", member.endpoints[0], "check", "perf", "--prefix", "mine/")
    assert (code, out) == (3, "")
    assert "oarlock del --prefix mine/" in err
    assert oarlock("del", "mine/1", endpoint)[1] == "1\n"


@pytest.mark.lengthy
def test_the_memory_of_keys_is_measured_by_oarlock_and_by_etcdctl(
    oarlock: Oarlock, member: ProcessCluster, etcdctl_binary: str
) -> None:
    arguments = ["--endpoints", member.endpoints[0], "check", "datascale"]
    code, out, err = oarlock(*arguments)
    assert (code, err) == (0, "")
    assert out.startswith("PASS: Approximate system memory used : ")
    theirs = subprocess.run([etcdctl_binary, *arguments], capture_output=True, text=True, timeout=200)
    assert theirs.stdout.splitlines()[-1].startswith("PASS: Approximate system memory used : ")
