"""A renumbered enum and a renamed field on real processes: in a deployment, in the log, and for a client."""

import enum
from contextlib import closing
from datetime import datetime
from functools import partial
from pathlib import Path
from typing import NamedTuple
from zoneinfo import ZoneInfo

import pydantic
import pytest

import oarlock
from oarlock.batteries import Dict
from oarlock.library.versions.peer_code import PeerCode
from oarlock.library.versions.sender_checks import CodeReport
from oarlock.server.processes import HOST, PortReservation
from oarlock.sync import connect
from tests.deployments.processes import Deployment
from tests.deployments.test_changes import refuses, rejects
from tests.deployments.test_plain_object import start_alone
from tests.polling import PATIENCE

pytestmark = pytest.mark.processes

OSLO = datetime(2030, 3, 1, tzinfo=ZoneInfo("Europe/Oslo"))
LIMA = datetime(2030, 3, 2, tzinfo=ZoneInfo("America/Lima"))


class Old:
    State = enum.Enum("State", "NEW DONE", qualname="Old.State")


class New:
    State = enum.Enum("State", "NEW CANCELLED DONE", qualname="New.State")


class Renamed:
    State = enum.Enum("State", "NEW CANCELLED FINISHED", qualname="Renamed.State")


def test_members_that_number_an_enum_differently_agree(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=False) as cluster:
        cluster.start("abc", Dict[int, Old.State])
        cluster.submit("a", Dict.set, 1, Old.State.DONE)
        cluster.stop("c")
        cluster.submit("a", Dict.set, 2, Old.State.DONE)  # c finds this one in the log
        cluster.start("c", Dict[int, New.State])
        assert cluster.call("c", "query", Dict.copy) == {1: New.State.DONE, 2: New.State.DONE}
        rejects(cluster, "a", "c .*DONE would be read as CANCELLED", Dict.set, 3, Old.State.DONE)
        assert cluster.submit("c", Dict.pop, 2) is New.State.DONE
        cluster.deploy("ab", Dict[int, New.State])
        assert cluster.ask_all(Dict.get, 1) == [New.State.DONE] * 3
        assert not any("replicas of Dict differ" in cluster.log(name) for name in "abc")


def test_a_member_without_a_record_of_the_previous_code_does_not_misread_the_log(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=True) as cluster:
        cluster.start("abc", Dict[int, Old.State])
        cluster.submit("a", Dict.set, 1, Old.State.NEW)
        cluster.stop("c")
        for file in (tmp_path / "c" / "checksums").iterdir():
            file.unlink()
        cluster.submit("a", Dict.set, 1, Old.State.DONE)
        cluster.start("c", Dict[int, New.State])
        cluster.until("c", lambda _: "fetching the state of" in cluster.log("c"))
        assert cluster.call("c", "query", Dict.get, 1) is New.State.DONE


def test_members_do_not_halt_when_they_learn_the_types_of_an_entry_that_they_have_applied(
    tmp_path: Path,
) -> None:
    with Deployment(tmp_path, kill=True) as cluster:
        cluster.start("abc", Dict[int, Old.State])
        cluster.submit("a", Dict.set, 1, Old.State.DONE)
        for name in "abc":
            cluster.stop(name)
        for file in tmp_path.glob("[ab]/checksums/*"):
            file.unlink()
        cluster.start("ab", Dict[int, New.State])
        cluster.submit("a", Dict.set, 1, New.State.NEW)
        cluster.start("c", Dict[int, Old.State])
        cluster.until("c", lambda _: cluster.call("c", "query", Dict.get, 1) is Old.State.NEW)
        rejects(cluster, "c", "a, b .*DONE would be read as CANCELLED", Dict.set, 2, Old.State.DONE)
        cluster.submit("a", Dict.set, 2, New.State.NEW)
        assert not any("fetching the state of" in cluster.log(name) for name in "ab")


@pytest.mark.parametrize("kill", [False, True])
def test_a_rename_beside_an_insertion_does_not_start(tmp_path: Path, kill: bool) -> None:
    with Deployment(tmp_path, kill=kill) as cluster:
        start_alone(cluster, Dict[int, Old.State])
        cluster.submit("a", Dict.set, 1, Old.State.DONE)
        refuses(cluster, "a", Dict[int, Renamed.State], "no member DONE, which would be read as CANCELLED")


class Task(NamedTuple):
    state: Old.State
    start: datetime
    end: datetime


class Turned(NamedTuple):
    end: datetime
    start: datetime
    state: New.State


def test_a_client_with_another_class_calls_and_reads_by_name(tmp_path: Path) -> None:
    with Deployment(tmp_path, kill=True) as cluster, closing(PortReservation()) as ports:
        cluster.options["serve"] = url = f"http://{HOST}:{ports.take()}"
        start_alone(cluster, Dict[int, Turned])
        with connect(Dict[int, Task], url, request_timeout=PATIENCE) as client:
            client.submit(Dict.set, 1, task := Task(Old.State.DONE, OSLO, LIMA))
            assert repr(cluster.call("a", "query", Dict.get, 1)) == repr(Turned(LIMA, OSLO, New.State.DONE))
            assert repr(client.query(Dict.get, 1)) == repr(task)
            cluster.submit("a", Dict.set, 2, Turned(LIMA, OSLO, New.State.CANCELLED))
            with pytest.raises(oarlock.UsageError, match="no member CANCELLED, which would be read as DONE"):
                client.query(Dict.get, 2)


class Order(pydantic.BaseModel):
    placed: datetime


class RenamedOrder(pydantic.BaseModel):
    __oarlock_was__ = {"created": "placed"}
    created: datetime


def test_a_field_is_renamed_in_a_rolling_deployment_and_back(tmp_path: Path) -> None:
    old, new = Order(placed=OSLO), RenamedOrder(created=OSLO)
    with Deployment(tmp_path, kill=True) as cluster, closing(PortReservation()) as ports:
        cluster.start("bc", Dict[int, Order])
        cluster.options["serve"] = url = f"http://{HOST}:{ports.take()}"
        cluster.start("a", Dict[int, RenamedOrder])
        del cluster.options["serve"]
        cluster.submit("a", Dict.set, 1, new)
        cluster.submit("b", Dict.set, 2, old)
        with connect(Dict[int, Order], url, request_timeout=PATIENCE) as client:
            assert repr(client.submit(Dict.setdefault, 3, old)) == repr(old)
        cluster.deploy("b", Dict[int, RenamedOrder])
        cluster.deploy("a", Dict[int, Order], kill=False)
        assert repr(cluster.ask_all(Dict.copy)) == repr(
            [dict.fromkeys((1, 2, 3), each) for each in (old, new, old)]
        )
        assert not any(word in cluster.log(name) for name in "abc" for word in ("differ", "not verified"))


def noting_halts(file: Path) -> Dict[int, Old.State]:
    """Make a member create a file when it hears that another one has halted."""
    receive = PeerCode._receive

    def note(peers: PeerCode, sender: int, report: CodeReport) -> None:
        receive(peers, sender, report)
        if report.halted:
            file.touch()

    pytest.MonkeyPatch().setattr(PeerCode, "_receive", note)
    return Dict[int, Old.State]()


def without_recovery() -> Dict[int, New.State]:
    pytest.MonkeyPatch().setattr(PeerCode, "state_sources", lambda *_: [])
    return Dict[int, New.State]()


def test_a_halted_member_holds_back_the_calls_that_it_would_misread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Deployment(tmp_path, kill=False) as cluster:
        cluster.start("abc", Dict[int, Old.State])
        cluster.deploy("a", partial(noting_halts, tmp_path / "heard"))
        cluster.submit("c", Dict.set, 1, Old.State.NEW)
        cluster.stop("c")
        cluster.submit("a", Dict.set, 2, Old.State.DONE)
        monkeypatch.setattr(cluster, "until_started", lambda: None)
        cluster.start("c", without_recovery)
        cluster.until("a", lambda _: (tmp_path / "heard").exists())
        rejects(cluster, "a", "c .*DONE would be read as CANCELLED", Dict.set, 3, Old.State.DONE)
        cluster.submit("a", Dict.set, 3, Old.State.NEW)
