"""`oarlock` and `etcdctl`, command by command: what they print and their exit codes are the same.

Each scenario runs line by line on empty servers, so even the revisions are equal. IDs, terms, sizes, hashes
and times are masked. `{lease}` and `{member}` stand for the latest IDs, `{dir}` for a directory, `{url}` and
`{other_url}` for addresses at which nothing listens.
"""

import asyncio
import io
import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from oarlock.cli import run
from oarlock.server.demo_certificates import DemoCertificates
from oarlock.server.processes import ProcessCluster
from tests.compat.conftest import OURS
from tests.unused import unused_url

pytestmark = pytest.mark.processes

URLS = {"url": unused_url(), "other_url": unused_url()}
STORIES = {
    "keys": r"""
        put a 1
        put a 2 --prev-kv
        put b 3 -w json
        put c <<< from the input
        put "a\"b" ü -w fields
        put empty "" -w fields --prev-kv
        put b 4 --prev-kv -w json
        put b 5 --prev-kv -w fields
        put b --ignore-value --ignore-lease
        put nothing --ignore-value
        put a b --ignore-value
        put a
        put a --lease zz y
        put a --lease 1 y
        get a
        get nothing
        get "" --prefix
        get "" --prefix -w fields
        get "" --prefix -w json --limit 2
        get "" --from-key --keys-only
        get a c
        get a c -w json
        get a --hex
        get a --rev 2 --print-value-only
        get a --rev 99
        get "" --prefix --sort-by create --order DESCEND --keys-only
        get "" --prefix --sort-by modify --order ascend --print-value-only
        get "" --prefix --count-only -w fields
        get a --consistency s
        get a -w table
        get a --print-value-only -w json
        get a --keys-only --count-only
        get a b --prefix
        get a --prefix --from-key
        get
        del a --prev-kv
        del a
        del b c -w json --prev-kv
        del "" --prefix -w fields
        del a b c
        del
    """,
    "transactions": r"""
        put a 1
        put b 2
        txn <<< ver("a") = "1"\nval("b") > "1"\n\nput c 3\nget a\ndel b --prev-kv\n\nget a\n\n
        txn <<< val("a") = "2"\n\nput c 3\n\nget a --print-value-only\nput d "two words"\n\n
        txn -i <<< \n\n\n
        txn -w json <<< mod("a") < "9"\nc("a") != "0"\n\nput c 3\nget a\ndel c --prev-kv\n\n\n
        txn -w fields <<< create("c") = "0"\n\nput c 3 --prev-kv\nget c d\ndel d\n\n\n
        txn -w table <<< \n\n\n
        txn <<< garbage\n\n\n
        txn <<< ver("a") = "x"\n\n\n
        txn <<< \nfoo bar\n\n
        txn <<< \nput a 1\nput a 2\n\n\n
        txn <<< \n
        txn x
    """,
    "history": r"""
        put a 1
        put a 2
        put b 3
        del a
        watch a --rev 2 --prev-kv -- false
        watch a --rev 2 -w json -- false
        watch a --rev 2 --prev-kv -w fields -- false
        watch a c --rev 3 -- false
        watch a --prefix --rev 4 -- sh -c 'env | grep ETCD_WATCH | sort; exit 1'
        watch
        watch a --
        compaction 4
        compaction 4
        compaction 99
        get a --rev 2
        watch a --rev 2
        put c 1
        compaction 6 --physical
        compaction
    """,
    "leases": r"""
        lease grant 100
        put a 1 --lease {lease}
        get a -w json
        lease list
        lease list -w json
        lease list -w fields
        lease timetolive {lease} --keys
        lease timetolive {lease} --keys -w json
        lease timetolive {lease} --keys -w fields
        lease keep-alive {lease} --once
        lease keep-alive {lease} --once -w json
        lease keep-alive {lease} --once -w fields
        lease revoke {lease}
        lease revoke {lease}
        lease timetolive {lease}
        lease timetolive {lease} -w json
        lease keep-alive {lease}
        lease keep-alive {lease} --once
        lease grant 100 -w json
        lease grant 100 -w fields
        lease grant 9999999999
        lease grant x
        lease revoke zz
        get "" --prefix
        lock l -- sh -c 'env | grep ETCD_LOCK | sort; exit 7'
        lock
        elect x
        elect x y -l
    """,
    "users": r"""
        auth status
        auth status -w json
        auth enable
        user add root:x
        user add joe --new-user-password x -w json
        user add bill --no-password
        user add jim --interactive=false <<< pw\n
        user add :x
        user add
        user list
        user list -w json
        user list -w fields
        user get joe
        role add r
        role add r
        role add q -w json
        role grant-permission r readwrite a b
        role grant-permission r read a --prefix
        role grant-permission r WRITE a --from-key
        role grant-permission r write "" --prefix
        role grant-permission r nothing x
        role grant-permission r read x
        role get r
        role get r -w json
        role get r -w fields
        role list
        role list -w fields
        role revoke-permission r a b
        role revoke-permission r a --from-key
        role revoke-permission r x
        role revoke-permission r x
        user grant-role joe r
        user grant-role joe nothing
        user get joe
        user get joe -w json
        user get joe --detail
        user passwd joe --interactive=false <<< pw\n
        auth enable
        get a
        --user joe:pw get a
        --user joe:pw put a 1
        --user root:x get a
        --user root:x auth status
        --user joe --password pw auth status
        --user joe:pw user list
        --user root:x user revoke-role joe r
        --user root:x auth disable
        auth disable
        role delete r
        role delete r
        user delete joe
        user delete joe
    """,
    "members": r"""
        member list
        member list -w table
        member list -w fields
        member list -w json
        member list -w json --hex
        member remove zz
        member promote 1
        member add x
        endpoint status
        endpoint status -w table
        endpoint status -w json
        endpoint status -w fields
        endpoint health
        endpoint health -w json
        endpoint health -w table
        endpoint health -w fields
        endpoint hashkv
        endpoint hashkv -w json
        endpoint hashkv -w table
        endpoint hashkv -w fields
        endpoint health --cluster
        alarm list
        alarm list -w json
        alarm list -w fields
        alarm disarm
        defrag
        defrag --cluster
        snapshot save {dir}/backup.db
        move-leader 1
        move-leader zz
    """,
}

ETCDCTLS = {
    "membership": r"""
        member add x --peer-urls {url} --learner
        member update {member} --peer-urls {other_url}
        member promote {member}
        member remove {member}
        member remove {member}
        member remove {member} -w json
    """,
}
"""The output that differs: `oarlock` also says how to start a member."""

OLDER_FORMAT = ("member list -w fields", "endpoint status", "snapshot save")
"""Commands for which later releases of etcdctl print more than 3.5.1 and `oarlock`."""

Program = Callable[[list[str], bytes], tuple[int, str]]
"""Runs a command line and returns its exit code and output."""


class Session:
    """A program and its server."""

    def __init__(self, program: Program, endpoint: str, directory: Path) -> None:
        self._program = program
        self._endpoint = endpoint
        self._directory = directory
        self._ids = {"lease": "0", "member": "0"}

    def run(self, line: str) -> str:
        """Return the line's output and exit code, without values that differ between any two servers."""
        command, _, typed = line.partition(" <<< ")
        for name, value in {**self._ids, **URLS, "dir": str(self._directory)}.items():
            command = command.replace(f"{{{name}}}", value)
        words = ["--endpoints", self._endpoint, *shlex.split(command)]
        code, printed = self._program(words, typed.replace(r"\n", "\n").encode())
        if made := re.match(r"(lease|member) +([0-9a-f]+) (?:granted|added)", printed.lower()):
            self._ids[made[1]] = made[2]
        return f"{comparable(printed)}exit code {code}"


NUMBERS = (
    "cluster_id|member_id|raft_term|ClusterID|MemberID|RaftTerm|ID|id|leader|Leader|hash|Hash|compact_revision|"
    "lease|Lease|dbSize|dbSizeInUse|DBSize|DBSizeInUse|raftIndex|raftTerm|raftAppliedIndex|RaftIndex|"
    "RaftAppliedIndex"
)
VARYING = (
    (r"(?<=ETCD_INITIAL_CLUSTER=).*", "by id"),
    (r"127\.0\.0\.1:\d+", "HOST"),
    (rf'("(?:{NUMBERS})" ?: ?)"?\w+"?', r"\1…"),
    (r" +(?=[0-9a-f]{11,16}\b)", " "),  # etcdctl pads short IDs
    (r"\b[0-9a-f]{11,16}\b", "ID"),
    (r"[0-9.]+[mµ]?s\b", "TIME"),
    (r"/\S*/backup.db", "FILE"),
    (r"(HOST, )\d+$", r"\1HASH"),
    (r"[0-9.]+ [kM]B", "SIZE"),
    (r"\b3\.[5-9]\.\d+\b", "RELEASE"),
    (r"\b\d+%", "PERCENT"),
    (r"remaining\(\d+s\)", "remaining"),
    (r'("ttl":|"TTL" : )\d+', r"\1…"),
    (r"(false, |false \|\s+)(\d+)(, | \|\s+)\d+(, | \|\s+)\d+", r"\1…"),
    (r" *\| *", "|"),
    (r"-+", "-"),
)


def comparable(text: str) -> str:
    for pattern, replacement in VARYING:
        text = re.sub(pattern, replacement, text, flags=re.MULTILINE)
    return text


@pytest.fixture
def server(tmp_path: Path, etcd_binary: str) -> Iterator[Callable[..., str]]:
    """Starts another etcd or Oarlock at each call, and returns its endpoint."""
    running = []

    def start(ours: bool = False, tls: DemoCertificates | None = None) -> str:
        program = OURS if ours else (etcd_binary, "--log-level", "error", "--unsafe-no-fsync")
        directory = tmp_path / f"server{len(running)}"
        cluster = ProcessCluster(directory, size=1, program=program, flags=("--bcrypt-cost", "4"), tls=tls)
        running.append(cluster)
        cluster.start()
        asyncio.run(cluster.wait_ready())
        return cluster.endpoints[0]

    yield start
    for cluster in running:
        cluster.close()


@pytest.fixture
def etcdctl(etcdctl_binary: str) -> Program:
    def call(words: list[str], typed: bytes) -> tuple[int, str]:
        done = subprocess.run([etcdctl_binary, *words], input=typed, capture_output=True, timeout=120)
        return done.returncode, done.stdout.decode(errors="replace")

    return call


@pytest.fixture
def oarlock(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Program:
    """Run `oarlock` within this process, which is much faster than a process per command."""

    def call(words: list[str], typed: bytes) -> tuple[int, str]:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(typed)))
        capfd.readouterr()
        return run(words), capfd.readouterr().out

    return call


def lines(story: str) -> list[str]:
    return [line.strip() for line in {**STORIES, **ETCDCTLS}[story].strip().splitlines()]


_REFERENCES: dict[str, list[tuple[str, str]]] = {}


@pytest.fixture
def reference(
    story: str, server: Callable[..., str], etcdctl: Program, tmp_path: Path
) -> list[tuple[str, str]]:
    """Each line of the scenario, and what etcdctl prints for it with etcd. A worker records it once."""
    if story not in _REFERENCES:
        session = Session(etcdctl, server(), tmp_path)
        _REFERENCES[story] = [(line, session.run(line)) for line in lines(story)]
    return _REFERENCES[story]


@pytest.mark.sampled(1)
@pytest.mark.parametrize("story", STORIES)
def test_oarlock_prints_what_etcdctl_prints(
    reference: list[tuple[str, str]],
    server: Callable[..., str],
    oarlock: Program,
    tmp_path: Path,
    etcd_release: tuple[int, ...],
) -> None:
    ours = Session(oarlock, server(), tmp_path)
    for line, expected in reference:
        if etcd_release > (3, 5, 1) and line.startswith(OLDER_FORMAT):
            continue
        assert ours.run(line) == expected, line


@pytest.mark.sampled(1)
@pytest.mark.parametrize("story", [*STORIES, *ETCDCTLS])
def test_etcdctl_prints_of_us_what_it_prints_of_etcd(
    reference: list[tuple[str, str]], server: Callable[..., str], etcdctl: Program, tmp_path: Path
) -> None:
    ours = Session(etcdctl, server(ours=True), tmp_path)
    for line, expected in reference:
        assert ours.run(line) == expected, line


@pytest.mark.sampled(1)
@pytest.mark.parametrize("story", ["transactions", "leases", "members"])
def test_it_prints_the_same_with_certificates_and_a_password(
    story: str, server: Callable[..., str], etcdctl: Program, tmp_path: Path
) -> None:
    """Both servers use TLS and require a login."""
    tls = DemoCertificates(tmp_path)
    sessions = []
    for ours in (False, True):
        endpoint = server(ours, tls)
        for command in ("user add root:x", "user grant-role root root", "auth enable"):
            code, printed = etcdctl(["--endpoints", endpoint, *tls.client_flags, *command.split()], b"")
            assert code == 0, printed

        def as_root(words: list[str], typed: bytes) -> tuple[int, str]:
            return etcdctl([*tls.client_flags, "--user", "root:x", *words], typed)

        sessions.append(Session(as_root, endpoint, tmp_path))
    theirs, own = sessions
    for line in lines(story):
        assert own.run(line) == theirs.run(line), line
