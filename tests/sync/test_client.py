"""The synchronous client: calls from threads, locks, watches, forked children, and the end of programs."""

import asyncio
import inspect
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest

from oarlock.client import Client as AsyncClient
from oarlock.client import Election as AsyncElection
from oarlock.client import LeaseLost, txn
from oarlock.client import Watch as AsyncWatch
from oarlock.errors import LockHeld, RequestTimeout, UsageError
from oarlock.host import clock
from oarlock.rpc.grpc import RpcError
from oarlock.sync import Client, Election, Watch
from tests.polling import PATIENCE, insist
from tests.server.api.single import SingleMember


@pytest.fixture
def client(member: SingleMember) -> Iterator[Client]:
    with Client(member.endpoint, timeout=60) as client:
        yield client


def run(program: str, member: SingleMember) -> subprocess.CompletedProcess[str]:
    """Run a program that gets the member's endpoint as its argument."""
    command = [sys.executable, "-W", "ignore:This process:DeprecationWarning", "-c", program, member.endpoint]
    return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)


@pytest.mark.parametrize(
    ("ours", "other"), [(Client, AsyncClient), (Watch, AsyncWatch), (Election, AsyncElection)]
)
def test_every_method_has_a_synchronous_form_with_the_same_arguments(ours: type, other: type) -> None:
    for name, method in inspect.getmembers(other, inspect.isfunction):
        if name.startswith("_") and name != "__init__":
            continue
        expected = inspect.signature(method).parameters
        found = inspect.signature(getattr(ours, name)).parameters
        if ours is not Watch or name != "__init__":
            assert [found[word].default for word in expected] == [expected[word].default for word in expected]


def test_keys_can_be_written_and_read(client: Client) -> None:
    client.put("k", "1")
    assert client.get("k").kvs[0].value == b"1"
    assert client.txn(when=[txn.value("k") == "1"], then=[txn.put("k", "2")]).succeeded
    assert client.delete("k", prev_kv=True).prev_kvs[0].value == b"2"
    with pytest.raises(RpcError, match="future revision"):
        client.get("k", revision=99)


def test_many_threads_share_a_client(client: Client) -> None:
    start = threading.Barrier(32)

    def work(number: int) -> int:
        start.wait()
        for _ in range(10):
            client.put(f"k/{number}", str(number))
        return int(client.get(f"k/{number}").kvs[0].value)

    with ThreadPoolExecutor(32) as threads:
        assert list(threads.map(work, range(32))) == list(range(32))
    assert client.get("k/", prefix=True).header.revision == 1 + 32 * 10


async def test_a_call_on_a_running_event_loop_names_the_asynchronous_client() -> None:
    client = Client("127.0.0.1:1")
    for use in (lambda: client.get("k"), lambda: client.watch("k"), client.lock("k").__enter__, client.close):
        with pytest.raises(UsageError, match=r"use oarlock\.client\.Client"):
            use()


def test_a_closed_client_refuses_calls_and_can_be_closed_again(client: Client) -> None:
    client.close()
    client.close()
    with pytest.raises(UsageError, match="was closed"):
        client.get("k")


def test_a_lock_has_one_holder_at_a_time(client: Client) -> None:
    with client.lock("l", ttl=60) as lock:
        lock.check()
        with pytest.raises(LockHeld), client.lock("l", timeout=0):
            pass
        assert client.get(lock.key).kvs[0].create_revision == lock.token
    with pytest.raises(LeaseLost, match="end of its block"):
        lock.check()
    with pytest.raises(UsageError, match="needs another one"):
        lock.__enter__()
    with client.lock("l", timeout=PATIENCE) as following:
        assert following.token > lock.token
    assert client.leases() == []


@pytest.mark.parametrize("slow", ["Lease/LeaseGrant", "KV/Txn", "KV/Range", None])
def test_a_timeout_at_any_step_leaves_nothing_in_the_queue(client, monkeypatch, slow):
    """A grant without a response may leave a lease, whose ID nobody knows. It has no key, and expires."""
    call = AsyncClient.call

    async def lose_response(self, method, *others, **options):
        response = await call(self, method, *others, **options)
        if method == slow:
            await asyncio.Event().wait()
        return response

    def only_the_holder_is_left():
        assert [each.key for each in client.get("l/", prefix=True).kvs] == [lock.key]

    with client.lock("l", ttl=600) as lock:
        with monkeypatch.context() as patch:
            patch.setattr(AsyncClient, "call", lose_response)
            with pytest.raises(RequestTimeout), client.lock("l", ttl=600, timeout=0.05):
                pass
        insist(only_the_holder_is_left)


def test_a_lost_lock_is_noticed(client: Client) -> None:
    lost = threading.Event()
    lock = client.lock("l", ttl=60, on_lost=lost.set)
    lock.__enter__()
    client.lease_revoke(lock.id)
    assert lost.wait(PATIENCE)
    with pytest.raises(LeaseLost):
        lock.check()
    with pytest.raises(LeaseLost):
        lock.__exit__(None, None, None)


def test_a_lease_that_may_have_expired_counts_as_lost(client: Client) -> None:
    lease = client.lease(60)
    with pytest.raises(UsageError, match="use `with`"):
        lease.check()
    with lease:
        client.put("k", "v", lease=lease.id)
        lease.check()
        lease._lease.expires -= 60  # as after a pause of the whole process
        with pytest.raises(LeaseLost, match="in time"):
            lease.check()
    assert client.get("k").kvs == []


def test_a_lock_is_lost_after_a_suspend_that_outlasts_it(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    lost = threading.Event()
    lock = client.lock("l", ttl=3000, on_lost=lost.set).__enter__()
    monkeypatch.setattr(clock, "_suspended", clock.suspended() + 100)
    lock.check()
    monkeypatch.setattr(clock, "_suspended", clock.suspended() + 3000)
    with pytest.raises(LeaseLost):
        lock.check()
    assert lost.wait(PATIENCE)


def test_a_job_that_would_never_run_is_refused(client: Client) -> None:
    async def coroutine(_: object) -> None:
        pass

    def generator(_: object) -> Iterator[None]:
        yield

    for job in (coroutine, generator, lambda _: coroutine(None)):
        with pytest.raises(UsageError, match="would never run"):
            client.election("e").run(job)
    assert client.leases() == []


def test_a_leader_can_be_elected_and_observed(client: Client) -> None:
    election = client.election("e")
    assert election.leader() is None
    with election.campaign("first") as leadership:
        leaders = election.observe()
        assert next(leaders).value == b"first"
        leadership.proclaim("second")
        assert next(leaders).value == b"second"
        found = election.leader()
        assert found is not None
        assert found.value == b"second"


def test_a_watch_reports_every_event_once(client: Client) -> None:
    client.put("k", "0")
    for number in range(1, 5):
        client.put("k", str(number))
    assert [event.kv.value for event in islice(client.watch("k", revision=2), 3)] == [b"0", b"1", b"2"]
    with client.watch("k", revision=2) as watch:
        assert next(watch).kv.value == b"0"
        assert [event.kv.value for event in islice(watch, 2)] == [b"1", b"2"]
        assert [next(iter(watch)).kv.value, next(watch).kv.value] == [b"3", b"4"]
        assert watch.poll(0.01) is None
        client.put("k", "5")
        assert next(watch.batches()).events[0].kv.value == b"5"
        client.put("k", "6")
        event = watch.poll(PATIENCE)
        assert event is not None
        assert event.kv.value == b"6"


@pytest.mark.processes
def test_a_forked_child_opens_its_own_connection_and_cannot_use_its_parents_lock(
    member: SingleMember,
) -> None:
    program = """
import os, sys
from oarlock.errors import UsageError
from oarlock.sync import Client

client = Client(sys.argv[1], timeout=60)
with client.lock("l") as lock, client.watch("k") as watch:
    client.put("k", "parent")
    child = os.fork()
    if not child:
        client.put("k", "child")
        for use in (lock.check, lambda: next(watch)):
            try:
                use()
            except UsageError as error:
                assert "belongs to" in str(error), error
            else:
                raise AssertionError(use)
        sys.exit(7)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
    assert [next(watch).kv.value, next(watch).kv.value] == [b"parent", b"child"]
    lock.check()
    assert client.get(lock.key).kvs
print("done")
"""
    done = run(program, member)
    assert (done.returncode, done.stdout, done.stderr) == (0, "done\n", "")


PROGRAMS = {
    "with a lock": "lock = client.lock('l').__enter__()",
    "with a watch": "events = iter(client.watch('k', revision=1)); client.put('k', 'v'); next(events)",
    "with a thread that waits": """
import threading
with client.watch('k') as watch:
    threading.Thread(target=lambda: next(watch), daemon=True).start()
""",
    "with a thread that calls": """
import threading
def call():
    while True:
        client.put('k', 'v')
threading.Thread(target=call, daemon=True).start()
client.get('k')
""",
}


@pytest.mark.processes
def test_threads_can_connect_after_the_main_thread_has_ended(member: SingleMember) -> None:
    program = """
import sys, threading
from oarlock.sync import Client

client = Client(sys.argv[1].replace("127.0.0.1", "localhost"), timeout=60)

def work():
    threading.main_thread().join()
    print(client.put("k", "v").header.revision)

threading.Thread(target=work).start()
"""
    done = run(program, member)
    assert (done.returncode, done.stdout, done.stderr) == (0, "2\n", "")


@pytest.mark.processes
@pytest.mark.parametrize("use", PROGRAMS.values(), ids=PROGRAMS)
def test_a_program_ends_silently_and_releases_its_locks(
    use: str, member: SingleMember, client: Client
) -> None:
    done = run(
        f"import sys; from oarlock.sync import Client; client = Client(sys.argv[1], timeout=60)\n{use}",
        member,
    )
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    assert client.leases() == []
