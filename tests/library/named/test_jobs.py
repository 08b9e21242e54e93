"""Jobs with IDs, keys and histories, through real clients and members."""

import asyncio
import os
import threading
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

import pytest

import oarlock
from oarlock import sync
from oarlock.batteries import Full
from oarlock.library.named.state import queue_kind
from oarlock.library.named.state.job_messages import ERROR_BYTES_MAX
from oarlock.library.named.state.structures import Structures
from tests.library.remote.test_guides import output_of, programs
from tests.polling import PATIENCE, until


@dataclass
class Mail:
    to: str


@pytest.fixture
def cluster(oarlock_member) -> sync.Cluster:
    return oarlock_member.client


@pytest.fixture
async def client(members) -> oarlock.Cluster:
    await members.start(kind=Structures)
    return members.connect(kind=Structures)


def failing(error):
    def handle(job):
        raise error

    return handle


def states(queue):
    return {
        state: [each.item for each in queue.jobs(state)]
        for state in ("waiting", "delayed", "running", "dead")
    }


def test_a_job_keeps_its_id_and_its_history_through_all_states(cluster, oarlock_member):
    queue = cluster.queue("mail", Mail)
    id_ = queue.put(Mail("ann"), delay=100, priority=3, key="ann")
    job = queue.job(id_)
    assert (job.state, job.item, job.priority, job.key, job.attempts) == ("delayed", Mail("ann"), 3, "ann", 0)
    assert (job.worker, job.error, job.started_ago, job.failed_ago, job.due_in > 0) == (*[None] * 4, True)
    oarlock_member.advance(100)
    assert states(queue) == {"waiting": [Mail("ann")], "delayed": [], "running": [], "dead": []}

    def handle(taken):
        [running] = queue.jobs("running")
        assert (taken.id, running.id, running.attempts) == (id_, id_, taken.attempt)
        raise KeyError(f"attempt {taken.attempt}")

    for attempt, state in ((1, "delayed"), (2, "dead")):
        queue.take(attempts=2, retry_delay=3600, timeout=0).run(handle)
        [job] = queue.jobs(state)
        assert (job.id, job.attempts, job.error.splitlines()[0]) == (
            id_,
            attempt,
            f"KeyError: 'attempt {attempt}'",
        )
        assert ("<locals>.handle" in job.error, job.worker.endswith(f"/{os.getpid()}")) == (True, True)
        assert job.age >= 100 > job.started_ago >= job.failed_ago >= 0
        assert (queue.retry(id_), queue.retry(id_)) == (True, False)
    with queue.take() as taken:
        assert (taken.id, taken.attempt) == (id_, 1)
    assert (queue.job(id_), queue.delete(id_), cluster.structures()[0].bytes) == (None, False, 0)


def test_a_key_suppresses_duplicates_until_its_job_has_ended_or_is_dead(cluster):
    queue = cluster.queue("q", str)
    first = queue.put("a", key="k")
    assert queue.put_many(["b", "c", "d", "e"], keys=["k", "l", "l", None]) == [
        first,
        *[first + 1] * 2,
        first + 2,
    ]
    with queue.take():
        assert queue.put("running", key="k") == first
    second = queue.put("after the end", key="k", priority=-1)
    queue.take(timeout=0).run(failing(oarlock.Reject()))
    third = queue.put("after its death", key="k")
    assert (queue.retry(second), queue.put("duplicate", key="k"), queue.delete(third)) == (True, third, True)
    assert first < second < third < queue.put("after a delete", key="k")


def test_a_job_can_be_deleted_in_any_state(cluster):
    queue = cluster.queue("q", str)
    ids = [queue.put("dead")]
    queue.take(timeout=0).run(failing(oarlock.Reject()))
    ids += queue.put("running"), queue.put("waiting"), queue.put("delayed", delay=3600), queue.put("kept")
    with pytest.raises(oarlock.LockLost, match="removed"), queue.take():
        assert all(map(queue.delete, ids[:-1]))
    assert states(queue) == {"waiting": ["kept"], "delayed": [], "running": [], "dead": []}


def test_a_handler_chooses_the_delay_of_its_retry_or_gives_up(cluster):
    queue = cluster.queue("q", str)
    later = queue.put("later")
    queue.take(timeout=0).run(failing(oarlock.Retry("rate limit", delay=timedelta(hours=1))))
    never = queue.put("never")
    queue.take(timeout=0).run(failing(oarlock.Reject("no such user")))
    retried, rejected = queue.job(later), queue.job(never)
    assert (retried.state, 3000 < retried.due_in <= 3600, "rate limit" in retried.error) == (
        "delayed",
        True,
        True,
    )
    assert (rejected.state, rejected.attempts, "no such user" in rejected.error) == ("dead", 1, True)


def test_a_retry_without_a_delay_waits_as_after_any_failure(cluster):
    queue = cluster.queue("q", str)
    id_ = queue.put("later")
    queue.take(timeout=0, retry_delay=3600).run(failing(oarlock.Retry("not ready")))
    job = queue.job(id_)
    assert (job.state, job.attempts, job.due_in > 3000) == ("delayed", 1, True)


def test_a_hung_handler_fails_at_its_time_limit_while_it_still_runs(cluster):
    queue, lost = cluster.queue("q", str), threading.Event()
    id_ = queue.put("hangs")

    def hang():
        with queue.take(time_limit=0.05, retry_delay=0, on_lost=lost.set):
            assert queue.watch().wait_while(0, PATIENCE) == 1
            assert lost.wait(PATIENCE)

    with pytest.raises(oarlock.LockLost, match=r"time limit of 0\.05 s"):
        hang()
    assert "time limit of 0.05 s" in queue.job(id_).error


async def test_a_time_limit_also_cancels_the_block_while_a_renewal_hangs(client, members):
    queue = client.queue("q", str)
    await queue.put("hangs")

    async def work():
        async with queue.take(ttl=3600, time_limit=3600) as job:
            await members.stop("a")
            job._handle = job._handle.within(0.05)  # for the report of the failure
            job._renewed_at -= 1800  # A renewal is due,
            job._overdue_at = job._now() + 0.7  # and begins before the limit.
            await asyncio.Event().wait()

    with pytest.raises(oarlock.LockLost, match="time limit"):
        await asyncio.wait_for(work(), PATIENCE)


@pytest.mark.real_time  # A handler blocks the loop until its time is up.
async def test_a_time_limit_cancels_the_block_and_counts_as_an_attempt(client):
    queue = client.queue("q", str)
    await queue.put_many(["hangs", "blocks", "quick"])
    done = []

    async def handle(job):
        if job.item == "hangs":
            await asyncio.Event().wait()
        while job.item == "blocks" and not job._why_lost():
            pass
        done.append(job.item)

    with pytest.raises(oarlock.LockLost, match="time limit"):
        async with queue.take(time_limit=0.05, attempts=1) as job:
            await handle(job)
    with pytest.raises(oarlock.LockLost, match="time limit"):
        async with queue.take(time_limit=0.05, attempts=1) as job:
            await handle(job)
    await queue.take(time_limit=3600, timeout=0).run(handle)
    assert [(each.item, "time limit" in each.error) async for each in queue.jobs("dead")] == [
        ("hangs", True),
        ("blocks", True),
    ]
    assert await queue.size() == 2


@pytest.mark.parametrize("meanwhile", ["running", "dead"])
def test_a_late_acknowledgement_ends_the_job(cluster, oarlock_member, meanwhile):
    queue = cluster.queue("q", str)
    queue.put("slow")
    with queue.take(ttl=600):
        oarlock_member.advance(601)
        cluster.submit(Structures.queue_get, "q", 600.0, 1 if meanwhile == "dead" else None)
        assert len(queue.dead_letters()) == (meanwhile == "dead")
    assert queue.size() == 0


def test_a_job_whose_worker_dies_in_the_last_attempt_is_logged_as_dead(cluster, oarlock_member, caplog):
    queue = cluster.queue("q", str)
    job = queue.put("poison")
    cluster.submit(Structures.queue_get, "q", 600.0, 1)
    oarlock_member.advance(601)
    queue.take(attempts=1, timeout=0).run(print)
    assert queue.dead_letters() == ["poison"]
    assert caplog.text.count(f"job {job} is dead after attempt 1") == 1


def test_an_unreadable_job_is_logged_under_its_id(cluster, caplog):
    job = cluster.queue("q", str).put("no mail")
    cluster.queue("q", Mail).take(timeout=0, attempts=2, retry_delay=0).run(print)
    assert caplog.text.count(f"of job {job} has failed") == 2
    assert caplog.text.count(f"job {job} is dead after attempt 2") == 1


def test_an_item_that_cannot_be_decoded_hides_no_other_dead_letter(cluster, caplog):
    queue = cluster.queue("mail", Mail)
    queue.put(Mail("ann"))
    cluster.queue("mail", int).put(7)
    queue.put(Mail("cy"))
    queue.take(attempts=1, timeout=0).run(failing(ValueError()))
    assert queue.dead_letters() == [Mail("ann"), Mail("cy")]
    assert "1 dead letters are left out" in caplog.text
    _, unreadable, _ = queue.jobs("dead")
    assert "cannot read the item" in unreadable.error
    with pytest.raises(oarlock.UsageError, match="no Mail"):
        print(unreadable.item)
    assert cluster.queue("mail").job(unreadable.id).item == 7


def test_a_full_queue_still_records_bounded_errors_and_drains(cluster, caplog):
    caplog.set_level("CRITICAL")  # pytest cannot report a lone surrogate
    queue = cluster.queue("q", str)
    id_ = queue.put("x")
    before = cluster.structures()[0].bytes
    queue.budget(1)
    cluster.submit(Structures.limit, 1)
    with pytest.raises(oarlock.CommandFailed) as refused:
        queue.put("y")
    assert isinstance(refused.value.__cause__, Full)
    queue.take(attempts=3, retry_delay=0, timeout=0).run(failing(ValueError("ü\ud800" * 10**5)))
    assert queue.job(id_).error.startswith("ValueError: ü\\ud800ü")
    assert before < cluster.structures()[0].bytes <= before + ERROR_BYTES_MAX
    assert queue.retry(id_)
    queue.take(timeout=0).run(lambda job: None)
    assert queue.size() == 0


@pytest.mark.slow
def test_a_page_is_bounded_in_jobs_and_in_bytes(cluster, monkeypatch):
    small, large = cluster.queue("small", int), cluster.queue("large", bytes)
    small.put_many(range(1000))
    monkeypatch.setattr(queue_kind, "PAGE_BYTES", 2500)
    large.put_many([bytes(1000)] * 7)
    assert len(cluster.query(Structures.queue_jobs, "large", "waiting").jobs) == 3
    monkeypatch.undo()
    assert len(cluster.query(Structures.queue_jobs, "small", "waiting").jobs) == queue_kind.PAGE_JOBS
    assert [each.item for each in small.jobs("waiting")] == [*range(1000)]


async def test_a_block_goes_on_after_a_transaction_has_acknowledged_its_job(client):
    queue = client.queue("q", str)
    await queue.put("first")
    async with queue.take(ttl=3600, time_limit=3600) as job:
        async with client.transaction() as tx:
            tx.require(job)
            tx.acknowledge(job)
            following = tx.on(queue).put("second")
        job._renewed_at -= 1800
        job._overdue_at -= 3600
        await until(lambda: isinstance(job._renewing, asyncio.Task))
        job.check()
    assert [each.id async for each in queue.jobs("waiting")] == [following.result]


def test_a_job_whose_transaction_has_failed_is_not_acknowledged_late(cluster, oarlock_member):
    queue = cluster.queue("q", str)
    queue.put("transfer")

    def work():
        with queue.take(ttl=600) as job:
            oarlock_member.advance(601)
            cluster.submit(Structures.queue_get, "q")
            with pytest.raises(oarlock.ConditionFailed), cluster.transaction() as tx:
                tx.acknowledge(job)

    with pytest.raises(oarlock.LockLost):
        work()
    assert states(queue)["running"] == ["transfer"]


async def test_a_block_that_has_noticed_its_loss_does_not_end_the_job_of_another_worker(oarlock_member):
    async with oarlock.connect() as client:
        queue = client.queue("q", str)
        await queue.put("half done")

        async def work():
            async with queue.take(ttl=600) as job:
                oarlock_member.advance(601)
                assert await client.submit(Structures.queue_get, "q")
                with suppress(oarlock.LockLost):
                    job.check()

        with pytest.raises(oarlock.LockLost):
            await work()
        assert await queue.size() == 1


def test_wrong_arguments_are_refused_at_once(cluster):
    queue = cluster.queue("q")
    for call, text in (
        (lambda: queue.put(1, key=""), "key"),
        (lambda: queue.put(1, key=5), "key"),
        (lambda: queue.put(1, key="ü" * 513), "1,024 bytes"),
        (lambda: queue.put_many(range(1001)), "at most 1,000"),
        (lambda: queue.put_many([1], keys=["a", "b"]), "2 keys for 1"),
        (lambda: queue.put_many("abc"), "not one string"),
        (lambda: next(queue.jobs("done")), "state"),
        (lambda: queue.take(time_limit=0), "time_limit"),
        (lambda: oarlock.Retry(delay=-1), "delay"),
    ):
        with pytest.raises(oarlock.UsageError, match=text):
            call()
    assert cluster.structures() == []


async def test_the_guide(oarlock_member):
    assert [await output_of(each) for each in programs("jobs")] == [
        "True",
        "sent ann@example.org",
        "nobody 1 oarlock.errors.Reject: not an address|bob@example.org True",
    ]
