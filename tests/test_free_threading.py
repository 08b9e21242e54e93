"""Oarlock copes with two habits of free-threaded Python, on which `make test-free-threaded` runs these tests.

There, only the thread that has created an object frees it, and a thread inherits the context of its starter.
"""

import asyncio
import subprocess
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing
from contextvars import ContextVar, copy_context
from pathlib import Path
from typing import Any

import pytest
from kombu import Connection

import oarlock
from oarlock.celery import Transport
from oarlock.celery.publishing import publishing_with
from oarlock.host.concurrency.threads import start_thread
from oarlock.library.in_thread import in_thread
from oarlock.server.processes import HOST, PortReservation
from oarlock.sync import held
from tests.polling import PATIENCE
from tests.sqlite.members import Bank
from tests.sqlite.test_restarts import kept

caller: ContextVar[str] = ContextVar("caller", default="nobody")


@pytest.mark.slow
async def test_a_stop_keeps_a_database_whose_statements_belong_to_sleeping_threads(tmp_path: Path) -> None:
    with closing(PortReservation()) as ports, ThreadPoolExecutor(1) as sleeper:
        bank, cluster = Bank(), f"a=http://{HOST}:{ports.take()}"
        async with oarlock.Replica(
            bank, name="a", data_dir=tmp_path / "a", initial_cluster=cluster, request_timeout=PATIENCE
        ) as replica:
            await replica.submit(Bank.transfer, "ann", "bob", 5)
            assert await replica.query(Bank.last_id) == 1
            assert (await asyncio.wrap_future(sleeper.submit(replica.peek, Bank.balances)))["ann"] == 995
    assert kept(tmp_path) is not None


@pytest.mark.processes
def test_the_other_tests_pass_if_threads_inherit_the_context() -> None:
    """A Python with the GIL has that habit as an option. Without it, the tests of contexts cannot fail."""
    python = [sys.executable, "-X", "thread_inherit_context=1"]
    options = ["-q", "-p", "no:cacheprovider", "-m", "not processes and not slow"]
    subprocess.run([*python, "-m", "pytest", *options, __file__], check=True, timeout=4 * PATIENCE)


def test_a_thread_of_oarlock_has_nothing_of_the_call_that_has_started_it() -> None:
    seen: Future[str] = Future()
    context = copy_context()
    context.run(caller.set, "ann")
    context.run(start_thread, lambda: seen.set_result(caller.get()), "oarlock-test")
    assert seen.result(PATIENCE) == "nobody"


def test_on_lost_has_nothing_of_the_task_that_has_noticed_the_loss() -> None:
    seen: Future[str] = Future()
    context = copy_context()
    context.run(caller.set, "ann")
    context.run(held._report, lambda: seen.set_result(caller.get()))
    assert seen.result(PATIENCE) == "nobody"


async def test_maintenance_leaves_nothing_of_a_call_in_the_executor_of_the_program() -> None:
    loop = asyncio.get_running_loop()
    loop.set_default_executor(ThreadPoolExecutor(1))
    token = caller.set("ann")
    await in_thread(int)
    caller.reset(token)
    assert await loop.run_in_executor(None, caller.get) == "nobody"


def test_the_condition_of_a_chord_drops_no_task_of_a_thread_that_began_in_its_block(
    oarlock_member: Any,
) -> None:
    def never_holds(tx: Any) -> None:
        raise oarlock.ConditionFailed("the chord has been finished")

    queue = oarlock_member.client.queue("celery/mail")
    with Connection("oarlock://", transport=Transport) as connection:
        producer = connection.Producer()
        cluster = producer.channel.connection.publisher.cluster
        with publishing_with(cluster, never_holds, is_optional=True):
            producer.publish("the body of the chord", routing_key="mail")
            inherited = copy_context()
        assert queue.size() == 0
        thread = threading.Thread(target=inherited.run, args=[producer.publish, "another task", "mail"])
        thread.start()
        thread.join()
    assert queue.size() == 1
