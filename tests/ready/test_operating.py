"""What the operator of ready members sees, and what their mistakes do."""

import json
import re
import secrets
import shutil
import ssl
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path

import msgspec
import pytest

import oarlock.sync
from oarlock.cli import run
from oarlock.monitoring.status_pages import fetch_page, open_page
from oarlock.runtime.status import Status
from oarlock.tls import authority
from tests.polling import PATIENCE, have_started, insist
from tests.ready.test_member import edit
from tests.test_deploy import metrics_in, queries

pytestmark = pytest.mark.processes

ADMIN = "--config k/admin.toml"
PORT = 17101


class Site:
    """Members on loopback addresses of their own. Each runs with a copy of its file from the directory k."""

    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        self._capsys = capsys
        self._network = f"127.{1 + secrets.randbelow(250)}.{secrets.randbelow(256)}"
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def host(self, name: str) -> str:
        return f"{self._network}.{ord(name)}"

    def place(self, name: str) -> str:
        return f"{name}={self.host(name)}:{PORT}"

    def cli(self, line: str, codes: tuple[int, ...] = (0,)) -> str:
        code, output = run(line.split()), "".join(self._capsys.readouterr())
        assert code in codes, output
        return output

    def init(self, names: str) -> None:
        self.cli(f"replica init k {' '.join(map(self.place, names))}")

    def add(self, name: str) -> None:
        self.cli(f"replica add {self.place(name)} {ADMIN}")
        self.start(name)

    def start(self, names: str) -> None:
        for name in names:
            if not Path(f"{name}.toml").exists():
                shutil.copy(f"k/{name}.toml", ".")
            with open(f"{name}.log", "ab") as log:
                command = [
                    sys.executable,
                    "-m",
                    "oarlock.cli",
                    "replica",
                    "serve",
                    "--config",
                    f"{name}.toml",
                ]
                self._running[name] = subprocess.Popen(command, stderr=log)

    def kill(self, names: str | None = None) -> None:
        for process in [self._running.pop(name) for name in names or list(self._running)]:
            process.kill()
            process.wait()

    def wipe(self, name: str) -> None:
        self.kill(name)
        shutil.rmtree(f"{name}.data")

    def page(self, name: str, path: str) -> str:
        with open_page(f"http://{self.host(name)}:{PORT + 100}/{path}", PATIENCE, None) as page:
            return page.read().decode()

    def status(self, name: str) -> Status:
        status = fetch_page(f"http://{self.host(name)}:{PORT + 100}/status", Status, PATIENCE, None)
        assert isinstance(status, Status), Path(f"{name}.log").read_text()
        return status

    def wait_for_voters(self, names: str) -> None:
        def claims() -> None:
            have_started(statuses := [self.status(name) for name in names])
            for each in statuses:
                assert each.caught_up, each.waiting
                assert each.leader
                assert len(each.configuration.voters) == len(each.configuration.members) == len(names)
                assert each.configuration.committed
                assert not each.configuration.joint

        insist(claims)

    def diagnosis(self) -> str:
        return self.cli(f"replica status {ADMIN} --timeout 60", (0, 1))

    def wait_for_report(self, pattern: str) -> None:
        """Wait until both `status` and the log of the member a have a finding."""

        def claims() -> None:
            assert re.search(pattern, self.diagnosis())
            assert re.search(f"(WARNING|ERROR) .*{pattern}", Path("a.log").read_text())

        insist(claims)

    def count(self) -> int:
        with oarlock.sync.connect("k/client.toml", request_timeout=PATIENCE) as cluster:
            return cluster.counter("n").add("n")


@pytest.fixture
def site(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Iterator[Site]:
    monkeypatch.chdir(tmp_path)
    yield (site := Site(capsys))
    site.kill()


@pytest.fixture
def single(site: Site) -> Site:
    site.init("a")
    site.start("a")
    site.wait_for_voters("a")
    return site


def values(path: str) -> dict:
    return tomllib.loads(Path(path).read_text())


def write(path: str, content: dict) -> None:
    """Replace a file as a TOML library does, with each value on one line."""
    Path("new").write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in content.items()))
    Path("new").replace(path)


def test_limits_and_dead_letters_are_in_the_status_the_log_and_the_metrics(single: Site) -> None:
    with oarlock.sync.connect("k/client.toml", request_timeout=PATIENCE) as cluster:
        mail = cluster.queue("mail", str)
        mail.put("x" * 1000)
        with pytest.raises(KeyError), mail.take(attempts=1):
            raise KeyError
        [info] = cluster.structures()
    single.cli(f"replica call budget mail queue {info.bytes + 1} {ADMIN} --timeout 60")
    single.cli(f"replica call limit {info.bytes} {ADMIN} --timeout 60")
    single.wait_for_report(f"their limit is {info.bytes:,}, so writes that add data are refused")
    single.wait_for_report(f"'mail' has {info.bytes:,} bytes, and its budget is {info.bytes + 1:,}")
    single.wait_for_report("'mail' has 1 dead letter")
    assert "CRITICAL" in single.cli(f"replica status {ADMIN} --timeout 60", (1,))
    assert Path("a.log").read_text().count("dead letter") == 1

    metrics = dict(line.rsplit(" ", 1) for line in single.page("a", "metrics").splitlines())
    assert metrics_in(queries(for_ready_members=True)) <= {name.partition("{")[0] for name in metrics}
    assert float(metrics["oarlock_structures_limit_bytes"]) == float(metrics["oarlock_structures_bytes"])
    assert float(metrics['oarlock_structure_budget_bytes{structure="mail"}']) == info.bytes + 1


def test_status_believes_a_follower_that_hears_its_leader(site: Site) -> None:
    site.init("abc")
    for name in "abc":  # Nobody listens where `status` expects the other members.
        edit(Path(f"k/{name}.toml"), f":{PORT}", f":{PORT + 5}")
    edit(Path("k/a.toml"), "data_dir =", "priority = 1\ndata_dir =")
    write("k/admin.toml", values("k/admin.toml") | {"endpoints": [f"https://{site.host('b')}:{PORT + 5}"]})
    site.start("abc")
    site.wait_for_voters("abc")

    def has_quorum() -> None:
        diagnosis = site.diagnosis()
        assert re.search(r"b \(\w+\) hears from its leader, a ", diagnosis)
        assert "recover" not in diagnosis

    def has_none() -> None:
        assert "quorum lost" in site.diagnosis()

    insist(has_quorum)
    site.kill("ac")
    insist(has_none)


def names_its_peers(site: Site, path: str, peers: str) -> None:
    def claims() -> None:
        assert values(path).get("join") == [f"https://{site.host(name)}:{PORT - 100}" for name in peers]

    insist(claims)


@pytest.mark.lengthy
def test_a_wiped_member_returns_after_the_hosts_in_its_file_were_replaced(single: Site) -> None:
    for name in "def":
        single.add(name)
    single.wait_for_voters("adef")
    assert single.count() == 1
    single.cli(f"replica remove a {ADMIN}")
    single.wait_for_voters("def")
    for copy in ("d.toml", "k/d.toml"):
        names_its_peers(single, copy, "ef")
    single.wipe("d")
    single.start("d")
    single.wait_for_voters("def")
    assert single.count() == 2


@pytest.mark.lengthy
def test_a_wiped_member_returns_after_a_recovery_on_other_hosts(site: Site) -> None:
    site.init("ab")
    site.start("ab")
    site.wait_for_voters("ab")
    assert site.count() == 1
    site.kill("ba")
    site.cli("member recover --data-dir a.data")
    site.start("a")
    for name in "de":
        site.add(name)
    site.wait_for_voters("ade")
    for copy in ("a.toml", "k/a.toml"):
        names_its_peers(site, copy, "de")
    site.wipe("a")
    site.start("a")
    site.wait_for_voters("ade")
    assert site.count() == 2


def test_a_member_without_a_quorum_keeps_the_file_that_was_prepared_for_its_successor(site: Site) -> None:
    site.init("ab")
    site.start("ab")
    site.wait_for_voters("ab")
    assert site.count() == 1
    site.kill("b")

    def has_no_quorum() -> None:
        assert "quorum lost" in site.diagnosis()

    insist(has_no_quorum)
    new = values("a.toml") | {"join": [f"https://{site.host('d')}:{PORT - 100}"]}
    new["peer_url"] = f"https://{site.host('a')}:{PORT - 100}"
    del new["initial_cluster"]
    for change in ({"priority": 3}, {"auto_upgrade": False}):  # Each takes one round of the member's upkeep.
        write("a.toml", new := new | change)
        insist(partial(is_logged, f"{next(iter(change))} of its file"))
        assert values("a.toml") == new


def is_logged(text: str) -> None:
    assert text in Path("a.log").read_text()


def test_a_member_keeps_its_previous_file_until_a_new_one_works(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.init("a")
    good = values("k/a.toml")
    write("a.toml", good)
    site.start("a")
    site.wait_for_voters("a")
    served = ssl.get_server_certificate((site.host("a"), PORT))

    def issue(host: str) -> str:
        return authority.issue_bundle(Path("k/authority.pem").read_text(), good["tls"], "a", [host], 100)

    class FastClock(datetime):
        @classmethod
        def now(cls, tz=None):
            return datetime.now(tz) + timedelta(minutes=20)

    with monkeypatch.context() as patch:
        patch.setattr(authority, "datetime", FastClock)
        early = issue(site.host("a"))
    site.cli(f"replica init other {site.place('a')}")
    mistakes = {
        "IP address mismatch": {"tls": issue(site.host("b"))},
        "not yet valid": {"tls": early},
        "the authority that is in use": values("other/a.toml"),
        "unknown field `client_token`": {"client_token": []},
        "the file of the member 'b'": {"name": "b"},
        "a token must have 16": {"client_tokens": ["short"]},
        "client_tokens and admin_tokens share": {"client_tokens": good["admin_tokens"]},
    }
    for number, (reason, changes) in enumerate(mistakes.items(), 1):
        write("a.toml", good | changes)
        assert ssl.get_server_certificate((site.host("a"), PORT)) == served
        assert site.count() == number
        assert re.search(f"keeps the previous one: .*{reason}", site.diagnosis())
    site.wait_for_report("has rejected its new file")
    assert 'oarlock_file_problem{problem="rejected"} 1.0' in site.page("a", "metrics")
    assert "renewed" not in Path("a.log").read_text()

    write("a.toml", good | {"tls": (renewed := issue(site.host("a"))), "priority": 3})
    assert ssl.get_server_certificate((site.host("a"), PORT)) in renewed.replace(served, "")
    assert "rejected" not in (diagnosis := site.diagnosis())
    assert "still runs with the previous priority" in diagnosis


def test_a_typo_in_the_file_locks_out_no_client(single: Site) -> None:
    edit(Path("a.toml"), "name = ", "name ")
    assert single.count() == 1
    single.wait_for_report("keeps the previous one: .* line 2")


def test_an_election_timeout_in_milliseconds_is_reported(site: Site) -> None:
    site.init("a")
    edit(Path("k/a.toml"), "data_dir =", "election_timeout = 1000\ndata_dir =")
    site.start("a")
    site.wait_for_report("election_timeout of 1000 seconds")


@pytest.mark.parametrize("is_from_0_3", [False, True])
def test_a_tilde_is_the_home_directory_unless_the_data_is_in_one_of_that_name(
    is_from_0_3: bool, site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(Path("home").absolute()))
    site.init("a")
    edit(Path("k/a.toml"), "a.data", "~/a")
    if is_from_0_3:
        Path("~/a").mkdir(parents=True)
    site.start("a")
    site.wait_for_voters("a")
    assert list(Path().glob("*/a/IDENTITY")) == [Path("~" if is_from_0_3 else "home", "a/IDENTITY")]


def test_the_doctor_explains_a_port_that_has_no_pages(single: Site) -> None:
    for port in (PORT, PORT - 100):
        output = single.cli(f"doctor --endpoints {single.host('a')}:{port} --timeout 60", (1,))
        assert "\\x" not in output
        assert "oarlock replica status --config admin.toml" in output


def test_a_waiting_member_gives_advice_for_ready_members(site: Site) -> None:
    site.init("ab")
    site.start("a")
    site.wait_for_report("wait(s|ing) for b")
    assert "the keys `join` and `peer_url` in its file" in site.diagnosis()
    shown = site.diagnosis() + Path("a.log").read_text() + msgspec.json.encode(site.status("a")).decode()
    assert "--join" not in shown


def test_a_rotation_that_is_half_done_is_reported_and_not_spread(site: Site) -> None:
    site.init("ab")
    site.start("ab")
    site.wait_for_voters("ab")
    old, new = tomllib.loads(Path("k/client.toml").read_text())["token"], secrets.token_hex(32)

    def rotate(name: str) -> None:
        (draft := Path(f"{name}.new")).write_text(Path(f"{name}.toml").read_text().replace(old, new))
        draft.replace(f"{name}.toml")

    rotate("a")
    assert re.search("accept different tokens: [ab] .* / [ab] ", site.diagnosis())
    rotate("b")
    assert "tokens" not in site.diagnosis()
    assert "has the tokens that" in site.cli(f"replica add {site.place('c')} {ADMIN}", (2,))
    rotate("k/a")
    assert "k/b.toml has a token that the running member b" in site.cli("replica renew k --timeout 60", (2,))
    site.cli(f"replica add {site.place('c')} {ADMIN}")
    assert tomllib.loads(Path("k/c.toml").read_text())["client_tokens"] == [new]
    site.cli(f"replica remove c {ADMIN}")
    Path("k/c.toml").write_text(Path("k/c.toml").read_text().replace(new, old))
    assert "k/c.toml has other tokens" in site.cli(f"replica add {site.place('c')} {ADMIN}", (2,))


def test_a_removal_that_leaves_no_spare_voter_says_so(site: Site, caplog: pytest.LogCaptureFixture) -> None:
    site.init("ab")
    site.start("ab")
    site.wait_for_voters("ab")
    assert "tolerates no failure" in site.cli(f"replica remove b {ADMIN}") + caplog.text
