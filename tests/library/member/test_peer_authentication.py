"""A member does not listen beyond loopback unless it authenticates its peers."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

import oarlock
import oarlock.sync
from oarlock.cli import run
from oarlock.ready import files
from oarlock.tls import Certificates
from tests.library.fleet import Counter, Fleet, fleet_in

SECRET = "3f9c1e7ab2d84c60-peers"
LOCAL, REMOTE = "a=http://127.0.0.1:7001", "a=http://192.0.2.1:7001"
OWN = Certificates(cert_file="a.pem", key_file="a.key")
TRUSTING = Certificates(cert_file="a.pem", key_file="a.key", trusted_ca_file="ca.pem")
SYSTEM = Certificates(cert_file="a.pem", key_file="a.key", client_cert_auth=True)

OPEN_PORTS = [
    {"initial_cluster": REMOTE},
    {"initial_cluster": REMOTE, "secret": None},
    {"initial_cluster": REMOTE, "shared": True},
    {"initial_cluster": REMOTE, "tie_breaker": True},
    {"initial_cluster": "a=http://a.invalid:7001"},
    {"initial_cluster": "a=http://[2001:db8::1]:7001"},
    {"initial_cluster": LOCAL, "listen": "http://0.0.0.0:7001"},
    {"initial_cluster": LOCAL, "listen": "http://[::]:7001"},
    {"join": "http://127.0.0.1:7002", "peer_url": "http://192.0.2.1:7001"},
    {"join": "http://127.0.0.1:7002", "peer_url": "http://192.0.2.1:7001", "add_self": True},
    {"initial_cluster": "a=https://192.0.2.1:7001", "tls": OWN},
    {"initial_cluster": "a=https://192.0.2.1:7001", "tls": SYSTEM},
    {"initial_cluster": REMOTE, "tls": TRUSTING},
    {"initial_cluster": "a=https://192.0.2.1:7001", "tls": TRUSTING, "listen": "http://0.0.0.0:7001"},
]


@pytest.fixture
async def fleet(tmp_path: Path) -> AsyncIterator[Fleet]:
    async with fleet_in(tmp_path) as fleet:
        yield fleet


def seemingly_remote(url: str) -> str:
    """Loopback is recognized by its address or the name localhost, so its short form counts as remote."""
    return url.replace("127.0.0.1", "127.1")


@pytest.mark.parametrize("kind", [oarlock.Replica, oarlock.sync.Replica])
@pytest.mark.parametrize("options", OPEN_PORTS)
def test_an_open_peer_port_is_refused(tmp_path: Path, kind: Any, options: dict[str, Any]) -> None:
    with pytest.raises(
        oarlock.UsageError, match=r"openssl rand .* secret=.* unsafe_skip_peer_authentication"
    ):
        kind(Counter(), name="a", data_dir=tmp_path / "a", **options)
    assert not any(tmp_path.iterdir())


@pytest.mark.parametrize("name", ["unsafe_skip_peer_authentication", "unsafe_skip_bootstrap_check"])
def test_the_text_of_an_environment_variable_turns_no_check_off(name: str) -> None:
    with pytest.raises(oarlock.UsageError, match="must be True or False"):
        oarlock.Replica(Counter(), name="a", data_dir=None, initial_cluster=REMOTE, **{name: "false"})


@pytest.mark.parametrize(
    "options",
    [
        {"initial_cluster": "a=http://localhost:7001"},
        {"initial_cluster": "a=http://[::1]:7001"},
        {"initial_cluster": REMOTE, "listen": "http://127.0.0.1:7001"},  # behind a tunnel
        {"initial_cluster": REMOTE, "secret": SECRET},
        {"initial_cluster": "a=https://192.0.2.1:7001", "tls": TRUSTING},
        {"initial_cluster": REMOTE, "unsafe_skip_peer_authentication": True},
    ],
)
def test_a_local_or_authenticated_peer_port_is_accepted(options: dict[str, Any]) -> None:
    assert oarlock.sync.Replica(Counter(), name="a", data_dir=None, **options).name == "a"


@pytest.mark.parametrize("shared", [False, pytest.param(True, marks=pytest.mark.processes)])
async def test_a_member_that_skips_the_authentication_serves(fleet: Fleet, shared: bool) -> None:
    listen = seemingly_remote(fleet.url("a"))
    await fleet.start("a", listen=listen, shared=shared, unsafe_skip_peer_authentication=True)
    assert await fleet["a"].submit(Counter.add, 2) == 2


@pytest.mark.slow
async def test_skipping_the_authentication_lets_nobody_add_itself(fleet: Fleet) -> None:
    options = {"listen": seemingly_remote(fleet.url("a")), "unsafe_skip_peer_authentication": True}
    await fleet.start("a", **options)
    with pytest.raises(oarlock.UsageError, match="only if the peer port authenticates it"):
        await fleet.start("b", unsafe_skip_peer_authentication=True)
    fleet.listed = "abc"
    with pytest.raises(oarlock.UsageError, match="bootstrap_expect lets members add themselves"):
        fleet.make("c", **options)


def test_the_commands_refuse_in_their_own_words(
    tmp_path: Path, fleet: Fleet, capsys: pytest.CaptureFixture[str]
) -> None:
    """With the flag, a command gets as far as its data directory, which here cannot be created."""
    assert run(["replica", "init", str(tmp_path), "a=127.0.0.1"]) == 0
    path = tmp_path / "a.toml"
    url = seemingly_remote(fleet.url("a"))
    files.change_keys(path, path.read_text(), {"listen": url, "monitor": fleet.url("monitor")})
    serve = ["serve", "--config", str(path)]
    tie_breaker = ["tie-breaker", "--name", "a", "--initial-cluster", f"a={url}"]
    for command, advice in ((serve, "use https for `listen`"), (tie_breaker, "--secret-file secret.txt")):
        capsys.readouterr()
        assert run(["replica", *command, "--data-dir", str(tmp_path / "data")]) == 2
        refusal = capsys.readouterr().err
        assert advice in refusal
        assert "--unsafe-skip-peer-authentication" in refusal
        assert not (tmp_path / "data").exists()
        unusable = str(path / "data")
        assert run(["replica", *command, "--data-dir", unusable, "--unsafe-skip-peer-authentication"])
        assert unusable in capsys.readouterr().err
