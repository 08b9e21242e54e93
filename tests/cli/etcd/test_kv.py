"""`oarlock put`, `get` and `del` print what etcdctl prints."""

import json
import os
import subprocess
import sys
from collections.abc import Callable

import pytest

from oarlock.server.processes import HOST, PortReservation, ProcessCluster
from tests.cli.conftest import TIME_ENOUGH, Oarlock
from tests.name_server import name_server, with_records

pytestmark = pytest.mark.processes

KEYS = ("a", "b", "b/1", "b/2", "c")
GETS = [
    ("a",),
    ("nothing",),
    ("b", "--prefix"),
    ("", "--prefix"),
    ("a", "c"),
    ("b", "--from-key"),
    ("", "--from-key"),
    ("b", "--prefix", "--keys-only"),
    ("b", "--prefix", "--print-value-only"),
    ("", "--prefix", "--limit", "2"),
    ("", "--prefix", "--limit=2", "-w", "json"),
    ("", "--prefix", "--order", "DESCEND"),
    ("", "--prefix", "--order", "DESCEND", "--sort-by", "VALUE"),
    ("", "--prefix", "--sort-by", "MODIFY"),
    ("a", "--rev", "3"),
    ("a", "--consistency", "s"),
    ("a", "-w", "json"),
    ("nothing", "-w", "json"),
    ("", "--prefix", "--keys-only", "-w", "json"),
]


@pytest.fixture
def both(member: ProcessCluster, etcdctl_binary: str, oarlock: Oarlock) -> Callable[..., str]:
    """Run a command line with both programs against the same member, and compare their output."""
    endpoint = member.endpoints[0]

    def run(*arguments: str) -> str:
        theirs = subprocess.run(
            [etcdctl_binary, TIME_ENOUGH, "--endpoints", endpoint, *arguments],
            capture_output=True,
            text=True,
            timeout=120,
        )
        code, out, err = oarlock(*arguments, "--endpoints", endpoint)
        assert (code, err) == (0, "")
        assert theirs.returncode == 0, theirs.stderr
        assert out == theirs.stdout
        return out

    return run


@pytest.fixture
def filled(member: ProcessCluster, oarlock: Oarlock) -> None:
    endpoint = member.endpoints[0]
    oarlock("del", "", "--prefix", "--endpoints", endpoint)
    for number, key in enumerate(KEYS):
        assert oarlock("put", key, f"value {9 - number}", "--endpoints", endpoint) == (0, "OK\n", "")


@pytest.mark.parametrize("arguments", GETS, ids=" ".join)
@pytest.mark.usefixtures("filled")
def test_get_prints_what_etcdctl_prints(both: Callable[..., str], arguments: tuple[str, ...]) -> None:
    both("get", *arguments)


@pytest.mark.usefixtures("filled")
def test_count_only_prints_the_number(member: ProcessCluster, oarlock: Oarlock) -> None:
    endpoint = member.endpoints[0]
    assert oarlock("get", "b", "--prefix", "--count-only", "--endpoints", endpoint) == (0, "3\n", "")


@pytest.mark.usefixtures("filled")
def test_put_prints_the_previous_pair_if_asked(member: ProcessCluster, oarlock: Oarlock) -> None:
    endpoint = member.endpoints[0]
    assert oarlock("put", "a", "new", "--prev-kv", "--endpoints", endpoint)[1] == "OK\na\nvalue 9\n"
    answer = json.loads(oarlock("put", "a", "newer", "--prev-kv", "-w", "json", "--endpoints", endpoint)[1])
    assert answer["prev_kv"]["value"] == "bmV3"


@pytest.mark.usefixtures("filled")
def test_put_with_ignore_value_keeps_the_value(member: ProcessCluster, oarlock: Oarlock) -> None:
    endpoint = member.endpoints[0]
    assert oarlock("put", "a", "--ignore-value", "--endpoints", endpoint)[1] == "OK\n"
    assert oarlock("get", "a", "--print-value-only", "--endpoints", endpoint)[1] == "value 9\n"


@pytest.mark.usefixtures("filled")
def test_del_prints_the_number_of_keys_and_the_deleted_pairs(
    member: ProcessCluster, oarlock: Oarlock
) -> None:
    endpoint = member.endpoints[0]
    assert oarlock("del", "nothing", "--endpoints", endpoint)[1] == "0\n"
    assert oarlock("del", "a", "--prev-kv", "--endpoints", endpoint)[1] == "1\na\nvalue 9\n"
    assert oarlock("del", "b", "c", "--endpoints", endpoint)[1] == "3\n"
    assert oarlock("get", "", "--prefix", "--keys-only", "--endpoints", endpoint)[1] == "c\n\n"


def test_endpoints_come_from_the_environment(
    member: ProcessCluster, oarlock: Oarlock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", member.endpoints[0])
    assert oarlock("put", "x", "1")[0] == 0
    monkeypatch.setenv("OARLOCK_ENDPOINTS", "http://" + member.endpoints[0])
    assert oarlock("get", "x")[1] == "x\n1\n"


def test_an_error_from_the_server_is_printed_in_one_line(member: ProcessCluster, oarlock: Oarlock) -> None:
    code, out, err = oarlock("get", "x", "--rev", "999999999", "--endpoints", member.endpoints[0])
    assert (code, out) == (1, "")
    assert err == "oarlock: OUT_OF_RANGE: etcdserver: mvcc: required revision is a future revision\n"


def test_an_unreachable_server_is_reported_in_one_line(oarlock: Oarlock) -> None:
    ports = PortReservation()
    endpoint = f"{HOST}:{ports.take()}"
    code, out, err = oarlock("get", "x", "--command-timeout", "200ms", "--endpoints", endpoint)
    ports.close()
    assert (code, out) == (1, "")
    assert err.startswith("oarlock: no answer within 0.2 s")
    assert endpoint in err
    assert err.count("\n") == 1


def test_put_reads_the_value_from_standard_input(member: ProcessCluster) -> None:
    def run(*arguments: str, data: bytes = b"") -> bytes:
        command = [sys.executable, "-m", "oarlock.cli", *arguments, "--endpoints", member.endpoints[0]]
        done = subprocess.run(command, input=data, capture_output=True, timeout=120)
        assert done.returncode == 0, done.stderr
        return done.stdout

    assert run("put", "stdin", data=b"\x00\xff\n") == b"OK\n"
    assert run("get", "stdin", "--print-value-only") == b"\x00\xff\n\n"


def test_megabytes_pass_through_a_non_blocking_pipe(member: ProcessCluster, oarlock: Oarlock) -> None:
    endpoint, value = member.endpoints[0], "x" * 100_000
    for number in range(30):
        assert oarlock("put", f"much/{number:02}", value, "--endpoints", endpoint)[0] == 0
    command = [sys.executable, "-m", "oarlock.cli", "get", "--prefix", "much/", "--endpoints", endpoint]
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    with subprocess.Popen(command, stdout=writing, env={**os.environ, "PYTHONUNBUFFERED": "1"}) as process:
        os.close(writing)
        with open(reading, "rb") as pipe:
            read = pipe.read()
    assert process.returncode == 0
    assert read == b"".join(b"much/%02d\n%s\n" % (number, value.encode()) for number in range(30))


def test_servers_are_found_in_dns(oarlock: Oarlock, member: ProcessCluster) -> None:
    record = f"0 0 {member.members[0].client_port} localhost."
    with name_server(with_records({"_etcd-client-x._tcp.a.test": [record]})):
        found = ("get", "a", "--discovery-srv", "a.test", "--discovery-srv-name", "x")
        assert oarlock(*found)[0] == 0
        code, _, err = oarlock(*found, "--insecure-discovery=false")
    assert code == 1
    assert "ignoring discovered insecure endpoint http://localhost:" in err
    assert "a.test has no SRV records for etcd-client-ssl-x or etcd-client-x that can be used" in err


@pytest.mark.usefixtures("filled")
def test_get_and_del_have_the_options_of_recent_etcdctl(member: ProcessCluster, oarlock: Oarlock) -> None:
    def run(*arguments: str) -> str:
        code, out, err = oarlock(*arguments, "--endpoints", member.endpoints[0])
        assert (code, err) == (0, "")
        return out

    for key in ("a", "b/2", "c"):
        run("put", key, "x" * 600_000)  # two chunks
    revision = json.loads(run("get", "b/1", "-w", "json"))["kvs"][0]["mod_revision"]
    filters = {
        "min-create": "b/1 b/2 c",
        "max-create": "a b b/1",
        "min-mod": "a b/1 b/2 c",
        "max-mod": "b b/1",
    }
    for name, keys in filters.items():
        assert run("get", "", "--prefix", "--keys-only", f"--{name}-rev={revision}").split() == keys.split()
    for option in ("--write-out=json", "--count-only", "--limit=2"):
        assert run("get", "", "--prefix", option, "--stream") == run("get", "", "--prefix", option)
    assert run("del", "a", "c", "--range") == "4\n"
