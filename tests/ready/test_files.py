"""The files of `oarlock replica init`, and how clients find their cluster."""

import base64
import json
import os
import shutil
import tomllib
from pathlib import Path

import pytest

from oarlock.cli import run
from oarlock.errors import UsageError
from oarlock.library.config_files import ClientFile, Credentials, MemberFile, read_file
from oarlock.library.remote.settings import find_endpoints
from oarlock.ready import files, member
from oarlock.ready.files import change_endpoints, parse_hosts
from oarlock.runtime.settings import SnapshotPolicy
from oarlock.tls.authority import expiry

RENEW = ["replica", "renew", "cluster", "--force"]
"""The flag keeps it from asking whoever has the default ports on this machine."""


@pytest.fixture(autouse=True)
def _cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    assert run(["replica", "init", "cluster", "a=127.0.0.1", "b=::1", "--days", "3"]) == 0


def contents() -> dict[str, str]:
    return {path.name: path.read_text() for path in Path("cluster").iterdir()}


def test_each_file_is_private_and_has_only_its_own_secrets() -> None:
    assert {path.stat().st_mode & 0o777 for path in Path("cluster").iterdir()} == {0o600}
    keys = {name: text.split("PRIVATE KEY")[1::2] for name, text in contents().items()}
    assert keys["client.toml"] == keys["admin.toml"] == []
    assert sum(map(len, keys.values())) == len({key for each in keys.values() for key in each}) == 3
    assert read_file("cluster/admin.toml", ClientFile).token not in contents()["client.toml"]


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("init cluster c=127.0.0.1", "exists"),
        ("init a=127.0.0.1 b=127.0.0.1", "name a directory"),
        ("init new 127.0.0.1", "NAME=HOST"),
        ("init new ../a=127.0.0.1", "NAME=HOST"),
        ("init new a=https://localhost", "NAME=HOST"),
        ("init new Admin=localhost", "another name"),
        ("init new a=localhost a=localhost", "another name"),
        ("init new a=localhost b=localhost:7201", "another port"),
        ("init new a=localhost:80", "another port"),
        ("init new a=0.0.0.0", "other hosts reach"),
        ("init new a=10.0.0.256", "neither an IP address nor a host name"),
        ("init new a=10.0.1:7101", "neither an IP address nor a host name"),
        ("init new a=010.0.0.1", "neither an IP address nor a host name"),
        ("init new a=7101", "neither an IP address nor a host name"),
        ("init new a=localhost b=b.example", "loopback"),
        ("renew new", "no member's file"),
        ("serve --config cluster/client.toml", "is a client's file"),
        ("serve cluster/a.toml", "--config"),
        ("list --config cluster/a.toml", "is a member's file"),
        ("list --config cluster/authority.pem", "not a valid file"),
        ("backup file", "DATA_DIR or --config"),
    ],
)
def test_a_mistake_is_explained_and_changes_nothing(
    line: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    before = contents()
    assert run(["replica", *line.split()]) == 2
    assert message in capsys.readouterr().err
    assert (contents(), list(Path().iterdir())) == (before, [Path("cluster")])


def test_members_on_one_host_get_successive_ports() -> None:
    hosts = parse_hosts(["b=localhost", "c=localhost", "d=[::1]:8101"], ["https://localhost:7101"])
    assert [each.port for each in hosts.values()] == [7102, 7103, 8101]


@pytest.mark.parametrize(
    ("lines", "policy"),
    [
        ("", None),
        ("archive_seconds = 0", SnapshotPolicy(archive_seconds=0)),
        (
            "archive_seconds = 1.5\narchive_bytes = 4096",
            SnapshotPolicy(archive_seconds=1.5, archive_bytes=4096),
        ),
    ],
)
def test_a_file_sets_the_budget_of_the_archive(lines: str, policy: SnapshotPolicy | None) -> None:
    Path("cluster/a.toml").write_text(f"{contents()['a.toml']}{lines}\n")
    file = read_file("cluster/a.toml", MemberFile)
    member._check("a.toml", {}, file)
    assert member._arguments_of(file, Credentials.fixed("a.toml", file)).get("snapshots") == policy


@pytest.mark.parametrize("key", ["archive_seconds", "archive_bytes"])
def test_a_member_refuses_a_negative_budget(key: str, capsys: pytest.CaptureFixture[str]) -> None:
    Path("cluster/a.toml").write_text(f"{contents()['a.toml']}{key} = -1\n")
    assert run(["replica", "serve", "--config", "cluster/a.toml"]) == 2
    assert f"{key} must not be negative" in capsys.readouterr().err


def test_renewing_keeps_edits_and_the_files_of_clients() -> None:
    Path("cluster/a.toml").write_text(f"# Tromsø\n{contents()['a.toml']}priority = 2\n")
    before, until = contents(), expiry("cluster/a.toml")
    assert run(RENEW) == 0
    assert {name for name, text in contents().items() if text != before[name]} == {"a.toml", "b.toml"}
    assert contents()["a.toml"].startswith("# Tromsø")
    assert read_file("cluster/a.toml", MemberFile).priority == 2
    assert round((expiry("cluster/a.toml") - until) / 86400) == 822


@pytest.mark.parametrize("layout", ["{key} = {value}\n", '  "{key}"={value}  # tls = """\r\n'])
def test_files_that_a_tool_has_written_again_work_and_can_be_changed(layout: str) -> None:
    for name, text in contents().items():
        if name.endswith(".toml"):
            pairs = sorted(tomllib.loads(text).items(), reverse=True)
            lines = [layout.format(key=key, value=json.dumps(value)) for key, value in pairs]
            Path("cluster", name).write_text("".join(lines))
    before = tomllib.loads(contents()["a.toml"])
    assert run(RENEW) == 0
    after = tomllib.loads(contents()["a.toml"])
    assert [key for key in before | after if before.get(key) != after.get(key)] == ["tls"]
    change_endpoints(Path("cluster"), read_file("cluster/admin.toml", ClientFile).tls, add="https://[::1]:1")
    assert [each.port for each in find_endpoints("cluster/client.toml").all] == [7101, 7101, 1]


def test_init_tells_to_copy_only_the_files_of_other_hosts(capsys: pytest.CaptureFixture[str]) -> None:
    capsys.readouterr()
    assert run(["replica", "init", "other", "a=127.0.0.1", "b=localhost", "c=::1"]) == 0
    assert capsys.readouterr().out.splitlines()[:3] == [
        f"Start {name} with: oarlock replica serve --config other/{name}.toml" for name in "abc"
    ]
    assert run(["replica", "init", "far", "a=a.test"]) == 0
    assert capsys.readouterr().out.startswith("Copy far/a.toml to a.test, and run there: ")


def test_the_authority_of_another_cluster_renews_nothing() -> None:
    assert run(["replica", "init", "other", "a=127.0.0.1"]) == 0
    shutil.copy("other/authority.pem", "cluster")
    before = contents()
    assert run(RENEW) == 2
    assert contents() == before


def test_endpoints_are_changed_in_a_reformatted_file() -> None:
    path = Path("cluster/client.toml")
    path.write_text(path.read_text().replace('", "', '",  # [a]\n  "'))
    tls = read_file(path, ClientFile).tls
    change_endpoints(path.parent, tls, add="https://localhost:1", remove="https://127.0.0.1:7101")
    assert read_file(path, ClientFile).endpoints == ["https://[::1]:7101", "https://localhost:1"]


def test_a_client_finds_its_cluster_in_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    assert list(map(str, find_endpoints(None).all)) == ["http://127.0.0.1:7101"]
    for name, value, ports in (
        ("OARLOCK_REPLICA_ENDPOINTS", "http://localhost:1", [1]),
        ("OARLOCK_CLUSTER", "http://localhost:2, http://localhost:3", [2, 3]),
        ("OARLOCK_CLUSTER", "cluster/client.toml", [7101, 7101]),
    ):
        monkeypatch.setenv(name, value)
        assert [each.port for each in find_endpoints(None).all] == ports
    assert read_file("cluster/client.toml", ClientFile).token.encode() in find_endpoints(None).greeting()
    for wrong, message in (("", "not be empty"), ("localhost:7101", "scheme"), ("x.toml", "No such file")):
        with pytest.raises(UsageError, match=message):
            find_endpoints(wrong)


@pytest.mark.parametrize("encode", [bytes.strip, base64.b64encode, base64.encodebytes])
def test_the_environment_may_have_the_content_of_a_file_which_no_error_repeats(
    encode, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    token = read_file("cluster/client.toml", ClientFile).token
    content = encode(Path("cluster/client.toml").read_bytes()).decode()
    member = encode(Path("cluster/a.toml").read_bytes()).decode()
    shutil.rmtree("cluster")
    monkeypatch.setenv("OARLOCK_CLUSTER", content)
    endpoints = find_endpoints(None)
    assert [each.host for each in endpoints.all] == ["127.0.0.1", "::1"]
    assert token.encode() in endpoints.greeting()
    for command, wrong in (("add c=::1", content), ("list", content[:401]), ("status", member)):
        monkeypatch.setenv("OARLOCK_CLUSTER", wrong)
        assert run(["replica", *command.split()]) == 2
        message = capsys.readouterr().err
        assert ".toml" in message
        assert token not in message
        assert wrong[100:130] not in message


@pytest.mark.parametrize(
    "mangle",
    [
        lambda text, encoded, token: f'"{encoded}"',  # Docker keeps the quotes in an environment file.
        lambda text, encoded, token: f"{encoded[:76]}\\n{encoded[76:]}",
        lambda text, encoded, token: json.dumps({"token": token, "endpoints": ["https://a:1"]}),
        lambda text, encoded, token: f"endpoints: https://a:1\ntoken: {token}",
        lambda text, encoded, token: Path(text),  # as from --config "$OARLOCK_CLUSTER"
    ],
)
def test_no_error_repeats_content_that_was_mangled_on_its_way(mangle) -> None:
    text = Path("cluster/client.toml").read_text()
    encoded, token = base64.b64encode(text.encode()).decode(), tomllib.loads(text)["token"]
    with pytest.raises(UsageError, match="the content of the client's file") as raised:
        find_endpoints(mangle(text, encoded, token))
    assert token not in str(raised.value)
    assert encoded[100:130] not in str(raised.value)


def test_a_missing_file_is_named_however_long_its_path_is() -> None:
    with pytest.raises(UsageError, match="No such file"):
        find_endpoints("directory/" * 40 + "client.toml")


def test_renew_accepts_a_home_directory_that_only_the_members_host_has() -> None:
    path = Path("cluster/a.toml")
    path.write_text(path.read_text().replace("a.data", "~nobody-has-this-name/a"))
    assert run(RENEW) == 0


def test_a_file_keeps_its_group_and_mode_if_it_cannot_keep_its_owner(monkeypatch: pytest.MonkeyPatch) -> None:
    chown, path = os.chown, Path("cluster/a.toml")

    def chown_as_another_user(name: str, uid: int, gid: int) -> None:
        if uid != -1:
            raise PermissionError
        chown(name, uid, gid)

    monkeypatch.setattr(os, "chown", chown_as_another_user)
    path.chmod(0o660)
    assert run(RENEW) == 0
    assert path.stat().st_mode & 0o777 == 0o660


def test_renew_does_not_undo_an_edit_that_is_made_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    issue, path = files.issue_bundle, Path("cluster/a.toml")

    def issue_during_an_edit(*arguments):
        path.write_text(path.read_text() + "# edited\n")
        return issue(*arguments)

    monkeypatch.setattr(files, "issue_bundle", issue_during_an_edit)
    assert run(RENEW) == 2
    assert path.read_text().count("# edited") == 2
