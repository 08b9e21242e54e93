"""The synchronous replica: requests from threads, forked children, and the end of a program."""

import asyncio
import inspect
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import oarlock
from oarlock.batteries import Dict, Parts
from oarlock.server.processes import PortReservation
from oarlock.sync import Replica, Session
from tests.library.counters import counter_for
from tests.library.test_replica import Counter
from tests.polling import PATIENCE
from tests.setups.replica import until_settled
from tests.setups.setup import Setup


class Shop(Parts):
    def __init__(self) -> None:
        self.stock = Dict[str, int]()


@pytest.fixture
def peers() -> Iterator[dict[str, str]]:
    with closing(PortReservation()) as ports:
        yield {name: f"http://127.0.0.1:{ports.take()}" for name in "abc"}


@pytest.mark.parametrize(("ours", "other"), [(Replica, oarlock.Replica), (Session, oarlock.Session)])
def test_every_member_has_a_synchronous_form_with_the_same_arguments(ours: type, other: type) -> None:
    public = {name for name in dir(other) if not name.startswith("_")}
    assert public <= set(dir(ours))
    for name in public | ({"__init__"} if ours is Replica else set()):
        if inspect.isfunction(method := getattr(other, name)):
            defaults = [
                [(word.name, word.default) for word in inspect.signature(form).parameters.values()]
                for form in (getattr(ours, name), method)
            ]
            assert defaults[0][: len(defaults[1])] == defaults[1], name


@pytest.mark.slow
@pytest.mark.setups(sqlite=True)
def test_threads_use_three_members_in_one_process(peers: dict[str, str], setup: Setup) -> None:
    with ExitStack() as stack:
        # Started at the same time: a founding member waits for the others.
        members = [
            Replica(
                counter_for(setup)(),
                name=name,
                data_dir=None,
                initial_cluster=peers,
                request_timeout=PATIENCE,
            )
            for name in peers
        ]
        with ThreadPoolExecutor(32) as threads:
            for member in threads.map(Replica.__enter__, members):
                stack.callback(member.close)
            threads.submit(asyncio.run, until_settled(each._replica for each in members)).result()
            results = threads.map(lambda number: members[number % 3].submit(Counter.add, 1), range(96))
            assert sorted(results) == list(range(1, 97))
        assert [member.query(Counter.read) for member in members] == [96] * 3
        leader = members[0].leader
        assert [member.name for member in members if member.is_leader] == [leader]
        assert {member.name for member in members[0].members} == set(peers)
        with members[0].session() as session:
            assert session.submit(Counter.add, 4) == 100
            assert session.next_serial == 2
        members[0].remove("c")
        assert members[2].removed.result(PATIENCE)
        with pytest.raises(oarlock.Stopped, match="removed"):
            members[2].submit(Counter.add, 1)
        assert members[0].within(PATIENCE).stale(PATIENCE).query(Counter.read) == 100


def test_a_replica_and_its_parts_work_until_it_is_closed(peers: dict[str, str]) -> None:
    shop = Shop()
    replica = Replica(shop, name="a", data_dir=None, initial_cluster={"a": peers["a"]})
    with pytest.raises(oarlock.Stopped, match="not started"):
        replica.part(shop.stock).submit(Dict.clear)
    with replica:
        replica.wait_for_leader(PATIENCE)
        replica.part(shop.stock).submit(Dict.set, "oar", 5)
        with replica.session() as session:
            session.part(shop.stock).submit(Dict.set, "sail", 1)
        assert replica.part(shop.stock).peek(Dict.copy) == {"oar": 5, "sail": 1}
        assert not replica.failed.done()
    with pytest.raises(oarlock.Stopped, match="was closed"):
        replica.part(shop.stock).query(Dict.copy)
    replica.close()


async def test_a_call_on_a_running_event_loop_names_the_asynchronous_replica(peers: dict[str, str]) -> None:
    replica = Replica(Counter(), name="a", data_dir=None, initial_cluster=peers)
    for use in (replica.start, lambda: replica.submit(Counter.add, 1), lambda: replica.promote("b")):
        with pytest.raises(oarlock.UsageError, match=r"use oarlock\.Replica or"):
            use()


@pytest.mark.processes
def test_a_program_that_forgets_to_close_its_replica_ends_cleanly(
    tmp_path: Path, peers: dict[str, str]
) -> None:
    program = """
import os, sys
import oarlock
from oarlock.batteries import Counter
from oarlock.sync import Replica

peers = {"a": sys.argv[1]}
replica = Replica(Counter[str](), name="a", data_dir="data", initial_cluster=peers, request_timeout=60)
replica.start()
child = os.fork()
if not child:
    for use in (lambda: replica.submit(Counter.add, "x"), lambda: replica.peek(Counter.copy), replica.close):
        try:
            use()
        except oarlock.UsageError as error:
            assert "which forked this one" in str(error), error
        else:
            raise AssertionError(use)
    sys.exit(7)
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
print(replica.submit(Counter.add, "runs"))
"""
    for runs in ("1\n", "2\n"):
        command = [sys.executable, "-W", "ignore:This process:DeprecationWarning", "-c", program, peers["a"]]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE)
        assert (done.returncode, done.stdout, done.stderr) == (0, runs, "")
