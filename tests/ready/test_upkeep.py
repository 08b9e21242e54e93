"""When the peers in a member's file change, and what it reports about its file and its limits."""

import asyncio
import errno
from pathlib import Path

import pytest
from msgspec.structs import replace

from oarlock.cli import run
from oarlock.library.config_files import MemberFile, read_file
from oarlock.library.membership import new_member
from oarlock.monitoring.doctor import diagnose
from oarlock.raft import Member
from oarlock.ready import files, member
from oarlock.ready.own_file import OwnFile
from oarlock.ready.peers import peer_changes
from oarlock.ready.upkeep import Upkeep
from oarlock.runtime.status import QueueStatus, ReadyStatus, UsageStatus
from tests.runtime.test_doctor import leader, texts, well


@pytest.fixture
def path(tmp_path: Path) -> Path:
    assert run(["replica", "init", str(tmp_path), "a=a.test", "b=b.test", "c=c.test"]) == 0
    return tmp_path / "a.toml"


def added(names: str) -> list[Member]:
    return [new_member(name, f"https://{name}.test:7001") for name in names]


def test_initial_cluster_stays_while_its_members_do_even_if_they_move(path: Path) -> None:
    file = read_file(path, MemberFile)
    a, b, c = sorted(files.origin_of(file).members, key=lambda each: each.name)
    moved = replace(b, peer_urls=("https://old.test:7001",))
    for members in ([a], added("abcd"), [a, moved, c], added("de")):
        assert peer_changes(file, members) == {}
    assert peer_changes(file, [a, b])["join"] == ["https://b.test:7001"]
    assert peer_changes(file, added("ade")) == {
        "initial_cluster": None,
        "join": ["https://d.test:7001", "https://e.test:7001"],
        "peer_url": "https://a.test:7001",
    }


def test_a_read_only_file_is_reported_once_it_names_no_member(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*arguments: object, **options: object) -> None:
        raise OSError(errno.EROFS, "Read-only file system")

    def findings(names: str) -> list[str]:
        asyncio.run(upkeep.update_peers(added(names)))
        return texts(diagnose(well(**{"a:1": upkeep.describe(leader())})))

    upkeep = Upkeep(OwnFile(path, lambda file: None))
    with monkeypatch.context() as patch:
        patch.setattr(files.tempfile, "mkstemp", refuse)  # No mode keeps root from writing.
        assert findings("abd") == []
        assert findings("ade") == [
            "the file of a (1) names no other current member, and cannot be updated: Read-only file system"
        ]
        assert upkeep.origin["join"] == ["https://d.test:7001", "https://e.test:7001"]
    assert findings("ade") == []


def test_a_file_without_write_permission_is_kept_although_its_directory_is_writable(path: Path) -> None:
    path.chmod(0o400)
    before, upkeep = path.read_text(), Upkeep(OwnFile(path, lambda file: None))
    asyncio.run(upkeep.update_peers(added("ade")))
    assert path.read_text() == before
    assert upkeep.describe(leader()).ready.outdated_file == "it is read-only"


def test_a_restart_in_the_same_process_joins_the_current_peers(path: Path) -> None:
    upkeep = Upkeep(OwnFile(path, lambda file: None))
    for names in ("ad", "ab"):
        asyncio.run(upkeep.update_peers(added(names)))
    assert upkeep.origin["join"] == ["https://b.test:7001"]


def test_a_rejection_says_that_deleted_tokens_are_still_valid(path: Path) -> None:
    upkeep = Upkeep(OwnFile(path, lambda file: None))
    path.write_text("client_tokens = [")
    [finding] = diagnose(well(**{"a:1": upkeep.describe(leader())}))
    assert "the previous tokens stay valid" in finding.advice


def test_a_stale_copy_is_updated_again_but_not_a_file_that_prepares_a_move(path: Path) -> None:
    stale = path.read_text()
    asyncio.run(Upkeep(OwnFile(path, lambda file: None)).update_peers(added("ade")))
    current, upkeep = path.read_text(), Upkeep(OwnFile(path, lambda file: None))
    move = stale.replace("b=https://b", "d=https://new-d").replace("c=https://c", "e=https://new-e")
    for written, expected in ((stale, current), (move, move)):
        path.write_text(written)
        asyncio.run(upkeep.update_peers(added("ade")))
        assert path.read_text() == expected != stale


def test_a_first_certificate_that_cannot_work_is_reported(path: Path) -> None:
    files.change_keys(path, path.read_text(), {"tls": read_file(path.with_name("b.toml"), MemberFile).tls})
    status = Upkeep(OwnFile(path, lambda file: None)).describe(leader())
    [text] = texts(diagnose(well(**{"a:1": status})))
    assert "the certificate of a (1) does not work" in text
    assert "not valid for 'a.test'" in text


@pytest.mark.parametrize(
    ("changes", "finding"),
    [
        ({"queues": (QueueStatus("mail", 5, 0, 0, 899),)}, ""),
        ({"queues": (QueueStatus("mail", 5, 0, 0, 900),)}, "INFO the queue 'mail' has a backlog of 5"),
        ({"bytes": 800}, "WARNING the structures have 800 bytes, and their limit is 1,000"),
        ({"disk_bytes_max": 799}, "CRITICAL the structures have 799 bytes, and the members' disks have room"),
        ({"structures": 8}, "WARNING there are 8 structures"),
    ],
)
def test_usage_is_reported_from_its_thresholds_on(changes: dict, finding: str) -> None:
    usage = replace(UsageStatus(bytes=799, bytes_max=1000, structures=7, structures_max=10), **changes)
    found = diagnose(well(**{"a:1": leader(ready=ReadyStatus(usage=usage))}))
    assert [f"{each.severity.name} {each.text}"[: len(finding)] for each in found] == [finding] * bool(
        finding
    )


@pytest.mark.parametrize(("flag", "host"), [({}, "0.0.0.0"), ({"monitor": "http://0.0.0.0:7201"}, "")])
def test_an_upgrade_does_not_open_the_monitor_to_ipv6(
    flag: dict, host: str, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def stop_before_listening(adapter, assembly, **options) -> None:
        raise LookupError(assembly.serving.serve.host, assembly.monitor.host)

    monkeypatch.setattr(member, "LocalAccess", stop_before_listening)
    files.change_keys(path, path.read_text(), {"monitor": "http://0.0.0.0:7201"})
    monkeypatch.setattr(member, "supervise", lambda ready, *_: ready.start())
    monkeypatch.setattr(member, "run_process", lambda main, *_: asyncio.run(main))
    with pytest.raises(LookupError) as raised:
        member.run(path, None, None, "INFO", **flag)
    assert raised.value.args == ("", host)
