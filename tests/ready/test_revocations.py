"""Neither `renew` nor `restore` gives back the access that an operator has taken away."""

import secrets
import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from oarlock import Backups
from oarlock.library.backup.source import StoreSource
from oarlock.library.backup_file import write_backup
from oarlock.library.config_files import MemberFile, read_file
from oarlock.library.consistency.checked_machine import CheckedMachine
from oarlock.library.membership import new_member
from oarlock.library.named.state.structures import Structures
from oarlock.machine.adapter import MachineAdapter
from oarlock.raft import Configuration, Member
from oarlock.raft.types import Snapshot
from oarlock.ready.files import origin_of
from oarlock.ready.peers import update_peers
from tests.polling import until
from tests.ready.test_operating import PORT, Site, single, site, values, write

__all__ = ["single", "site"]

RENEW = "replica renew k"
NEW = secrets.token_hex(32)


def change(path: str, **keys: object) -> None:
    write(path, values(path) | keys)


def contents() -> dict[str, str]:
    return {path.name: path.read_text() for path in Path("k").iterdir()}


def refusal_of_renew(site: Site) -> str:
    before, output = contents(), site.cli(f"{RENEW} --timeout 60", (2,))
    assert contents() == before
    assert not any(token in output for token in (NEW, *values("k/a.toml")["client_tokens"]))
    return output


@pytest.mark.processes
def test_renew_refuses_a_file_with_a_token_that_the_running_member_has_revoked(single: Site) -> None:
    [old] = values("a.toml")["client_tokens"]
    change("a.toml", client_tokens=[NEW])  # The whole directory has missed the rotation.
    assert "k/a.toml has a token that the running member a rejects" in refusal_of_renew(single)
    change("k/client.toml", token=NEW)
    change("k/a.toml", client_tokens=[old, NEW])  # It has only missed the last step.
    assert "--force" in refusal_of_renew(single)
    assert "Renewed" in single.cli(f"{RENEW} --force")

    change("k/a.toml", client_tokens=[NEW])
    for accepted in ([old, NEW], [NEW]):  # The file may be ahead of the host in a revocation.
        change("a.toml", client_tokens=accepted)
        assert "Warning" not in single.cli(f"{RENEW} --timeout 60")

    write(
        "k/b.toml",
        values("k/a.toml") | {"client_tokens": [old], "serve": f"https://{single.host('a')}:{PORT + 1}"},
    )
    assert "k/b.toml has a token that the running member a rejects" in refusal_of_renew(single)


@pytest.mark.slow
def test_without_a_running_member_renew_refuses_files_that_disagree(site: Site) -> None:
    site.init("ab")
    [old] = values("k/a.toml")["client_tokens"]
    assert "no member answers" in site.cli(RENEW)
    change("k/client.toml", token=NEW)
    assert "k/a.toml lacks the token of k/client.toml" in site.cli(RENEW, (2,))
    change("k/a.toml", client_tokens=[NEW])
    change("k/b.toml", client_tokens=[old, NEW])
    assert "k/a.toml and k/b.toml have different tokens" in refusal_of_renew(site)
    change("k/b.toml", client_tokens=[NEW])
    site.cli(RENEW)


def initial_members() -> list[Member]:
    return sorted(origin_of(read_file("k/a.toml", MemberFile)).members, key=lambda each: each.name)


def back_up(*members: Member, removed: tuple[int, ...] = ()) -> None:
    members = tuple(sorted(members, key=lambda each: each.id))
    configuration = Configuration(tuple(each.id for each in members), members=members, removed=removed)
    write_backup(Path("saved"), Snapshot(9, 2, configuration, 5), [b"state"])


@pytest.mark.slow
async def test_an_outdated_file_restores_no_removed_member_at_a_start(site: Site) -> None:
    site.init("abc")
    a, b, c = initial_members()
    back_up(a, b, removed=(c.id,))
    shutil.move("saved", "000001-20260302T140531Z-a-i9-s1-f0000000a.backup")
    origin = origin_of(read_file("k/a.toml", MemberFile))
    machine = CheckedMachine(MachineAdapter(Structures()), None)
    source = StoreSource(Backups(".", restore=True), origin, Path("k/a.data"), machine, has_file=True)
    async with source.watching():
        await until(lambda: source.offer.name)
    assert f"names c at {c.peer_urls[0]}" in source.offer.refusal


RESTORE = "replica restore saved --config k/a.toml"


@pytest.mark.slow
@pytest.mark.parametrize("successor", ["d", "c"])
def test_restore_refuses_a_file_that_names_a_removed_member(site: Site, successor: str) -> None:
    site.init("abc")
    a, b, c = initial_members()
    back_up(a, b, new := new_member(successor, "https://new.test:7001"), removed=(c.id,))
    hosts = ",".join(f"{each.name}={each.peer_urls[0]}" for each in (a, b, new))
    output = site.cli(RESTORE, (2,))
    assert f"names c at {c.peer_urls[0]}" in output
    assert f"--initial-cluster {hosts}" in output
    assert not Path("k/a.data").exists()
    site.cli(f"{RESTORE} --initial-cluster {hosts}")


@pytest.mark.slow
def test_restore_refuses_to_guess_the_hosts_if_the_backup_is_older_than_a_removal(site: Site) -> None:
    site.init("abc")
    back_up(*(members := initial_members()))
    update_peers(Path("k/a.toml"), members[:2])  # This is what each member does after `remove c`.
    assert "--initial-cluster" in site.cli(RESTORE, (2,))


@pytest.mark.slow
def test_restore_takes_the_hosts_from_a_file_that_names_no_removed_member(site: Site) -> None:
    site.init("abc")
    a, b, c = initial_members()
    grown = a, b, c, new_member("d", "https://d.test:7001")
    wiped = a, b, new_member("c", c.peer_urls[0])
    moved = a, b, replace(c, peer_urls=("https://old.test:7001",))
    of_another_init = new_member("a", a.peer_urls[0]), new_member("x", "https://x.test:7001")
    for members in (grown, wiped, moved, of_another_init):
        back_up(*members, removed=(c.id,) if members is wiped else ())
        site.cli(RESTORE)
        shutil.rmtree("k/a.data")
