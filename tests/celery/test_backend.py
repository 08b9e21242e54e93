"""Results and chords, with the calls that a worker would make in the test's own process."""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest
from celery import exceptions
from celery.app.task import Context
from celery.canvas import group

from oarlock import UsageError
from oarlock.celery import backend as backend_module
from oarlock.celery import waiting
from oarlock.celery.clusters import is_full
from oarlock.errors import CommandFailed
from oarlock.library.named.state.structures import Structures
from oarlock.library.serving import waits
from oarlock.machine.built_in.sessions import FAILED, Outcome
from tests.celery.conftest import Shop
from tests.polling import PATIENCE


class Chord:
    """A chord whose parts the test finishes."""

    def __init__(self, shop: Shop, member: Any, size: int, body: Any = None) -> None:
        self._shop, self._body = shop, body or shop.total.s()
        self.result = self._body.freeze()
        self._queue = member.client.queue(f"{shop.prefix}/celery")
        shop.app.backend.set_chord_size("g", size)

    def finish(self, position: int) -> None:
        request = Context(id=f"part{position}", group="g", group_index=position, chord=dict(self._body))
        self._shop.app.backend.mark_as_done(request.id, position * 10, request)

    def sent(self) -> list[str]:
        return [each.item["body"].partition("]]")[0] for each in self._queue.jobs("waiting")]


@pytest.mark.slow
def test_a_part_that_runs_twice_counts_once(shop: Shop, oarlock_member: Any) -> None:
    chord = Chord(shop, oarlock_member, 3)
    for position in (2, 2, 0, 2):
        chord.finish(position)
    assert not chord.sent()
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(chord.finish, [1] * 4))
    chord.finish(0)
    assert chord.sent() == ["[[[0, 10, 20"]


def test_a_worker_that_dies_while_it_sends_the_body_is_continued(
    shop: Shop, oarlock_member: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    chord = Chord(shop, oarlock_member, 1, group(shop.total.s(), shop.size.s(), app=shop.app))
    with monkeypatch.context() as patch, pytest.raises(SystemExit):  # noqa: PT012
        patch.setattr(shop.size, "apply_async", lambda *_, **__: sys.exit())
        chord.finish(0)
    assert len(chord.sent()) == 1
    chord.finish(0)
    assert len(chord.sent()) == 2
    oarlock_member.advance(1)
    assert oarlock_member.client.dict(f"{shop.prefix}-chords").size() == 0


@pytest.mark.slow
def test_a_chord_that_makes_progress_outlives_its_ttl(shop: Shop, oarlock_member: Any) -> None:
    shop.app.conf.result_chord_expires = 10
    chord = Chord(shop, oarlock_member, 6)
    for position in range(6):
        oarlock_member.advance(8)
        chord.finish(position)
    assert chord.sent() == ["[[[0, 10, 20, 30, 40, 50"]


def test_a_success_is_final_and_expires(shop: Shop, oarlock_member: Any) -> None:
    backend = shop.app.backend
    backend.mark_as_started("id")
    backend.mark_as_done("id", 1)
    backend.mark_as_failure("id", LookupError("the second run"))
    assert shop.app.AsyncResult("id").get(0) == 1
    oarlock_member.advance(86400)
    assert shop.app.AsyncResult("id").state == "PENDING"


@pytest.mark.slow
@pytest.mark.parametrize("is_overtaken", [True, False])
def test_a_large_failure_replaces_a_large_state_but_not_a_success(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, is_overtaken: bool
) -> None:
    backend, large = shop.app.backend, "x" * 1_100_000
    backend.store_result("id", large, "PROGRESS")

    def succeed_after_the_read(value: str) -> Any:
        monkeypatch.delitem(vars(backend), "decode")
        backend.mark_as_done("id", 1)
        return backend.decode(value)

    if is_overtaken:
        monkeypatch.setitem(vars(backend), "decode", succeed_after_the_read)
    backend.mark_as_failure("id", LookupError(large))
    assert shop.app.AsyncResult("id").state == ("SUCCESS" if is_overtaken else "FAILURE")


@pytest.mark.slow
def test_a_success_replaces_a_larger_state_when_the_results_are_over_budget(shop, oarlock_member):
    backend = shop.app.backend
    backend.store_result("id", "x" * 1_200_000, "PROGRESS")
    oarlock_member.client.dict(f"{shop.prefix}-results").budget(500_000)
    backend.mark_as_done("id", "y" * 1_000_000)
    assert shop.app.AsyncResult("id").state == "SUCCESS"


def test_a_full_structure_is_recognized_in_the_cached_outcome_of_a_retry(oarlock_member):
    notes = oarlock_member.client.dict("notes", str)
    notes.budget(0)
    with pytest.raises(CommandFailed) as refused:
        notes.set("key", "value")
    assert is_full(refused.value)
    assert is_full(Outcome.of_error(FAILED, refused.value).error())
    assert not is_full(CommandFailed("KeyError: 'Full: '"))


def test_results_at_their_budget_do_not_stop_tasks(shop: Shop, oarlock_member: Any, caplog: Any) -> None:
    backend, cluster = shop.app.backend, oarlock_member.client
    backend.mark_as_done("first", 1)
    assert [each.budget for each in cluster.structures()] == [backend_module.BUDGET_BYTES]
    cluster.dict(f"{shop.prefix}-results").budget(1)
    backend.mark_as_started("second")  # An error here would keep the task from running.
    backend.mark_as_done("second", 2)
    backend.mark_as_failure("second", LookupError())
    assert caplog.text.count("lower result_expires, or raise the budget") == 3
    shop.note.delay(3)


def test_a_caller_learns_that_a_task_without_room_has_ended(shop: Shop, oarlock_member: Any) -> None:
    backend, result = shop.app.backend, shop.app.AsyncResult
    backend.mark_as_started("long")
    oarlock_member.client.dict(f"{shop.prefix}-results").budget(1)
    backend.mark_as_done("short", 7)
    backend.mark_as_done("long", "x" * 2000)
    backend.mark_as_failure("failed", LookupError("x" * 2000))
    backend.mark_as_failure("short", LookupError("a late timeout"))
    assert [result(each).state for each in ("short", "long", "other")] == ["SUCCESS", "FAILURE", "PENDING"]
    assert result("short").get(timeout=0.01) == 7
    for task, state in (("long", "SUCCESS"), ("failed", "FAILURE")):
        with pytest.raises(exceptions.BackendStoreError, match=f"state {state}, but .* raise the budget"):
            result(task).get(timeout=0.01)
    result("short").forget()
    assert result("short").state == "PENDING"


def test_a_wait_without_a_timeout_ends_if_the_result_has_no_room(shop, oarlock_member, monkeypatch):
    monkeypatch.setattr(waiting, "_LOOK_SECONDS_MIN", 0.01)
    monkeypatch.setattr(waiting, "_WINDOW", 2)
    oarlock_member.client.dict(f"{shop.prefix}-results").budget(1)
    results = shop.app.ResultSet([shop.app.AsyncResult(each) for each in "abcde"])
    pool = ThreadPoolExecutor(1)
    joined = pool.submit(results.get)
    for each in "abcde":
        shop.app.backend.mark_as_done(each, each)
    assert joined.result(PATIENCE) == list("abcde")
    pool.shutdown()


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["budget", "cluster"])
def test_the_latest_ends_evict_the_oldest_ones(shop: Shop, oarlock_member: Any, limit: str) -> None:
    backend, cluster = shop.app.backend, oarlock_member.client
    cluster.dict(f"{shop.prefix}-results").budget(1)
    (overflow := cluster.dict(f"{shop.prefix}-results-overflow")).budget(5000 if limit == "budget" else 10**6)
    for number in range(20):
        if (limit, number) == ("cluster", 15):
            cluster.submit(Structures.limit, 1)
        backend.mark_as_done(str(number), number)
        assert shop.app.AsyncResult(str(number)).state == "SUCCESS"
    assert shop.app.AsyncResult("0").state == "PENDING"
    assert 0 < overflow.size() < 15


def test_an_operators_budget_is_kept(shop: Shop, oarlock_member: Any) -> None:
    oarlock_member.client.dict(f"{shop.prefix}-results").budget(12345)
    shop.app.backend.mark_as_done("id", 1)
    assert [each.budget for each in oarlock_member.client.structures()] == [12345]


def test_waiting_sends_one_request_for_each_change(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    requests, wait, is_waiting = [], waits.Waits.wait, threading.Event()

    def counted(*arguments: Any) -> Any:
        requests.append(arguments)
        is_waiting.set()
        return wait(*arguments)

    monkeypatch.setattr(waits.Waits, "wait", counted)
    results = shop.app.ResultSet([shop.app.AsyncResult(each) for each in "ab"])
    with pytest.raises(exceptions.TimeoutError):
        results.get(timeout=0.3, interval=0.01)
    assert len(requests) <= 2  # The wait may end a moment before the deadline.
    is_waiting.clear()
    with ThreadPoolExecutor(1) as pool:
        joined = pool.submit(results.get, PATIENCE)
        assert is_waiting.wait(PATIENCE)
        shop.app.backend.mark_as_failure("b", LookupError("no oars"))
        with pytest.raises(LookupError, match="no oars"):  # It does not wait for the first one.
            joined.result()


def test_a_group_is_larger_than_one_request(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiting, "_WINDOW", 2)
    for number in range(7):
        shop.app.backend.mark_as_done(str(number), number)
    for timeout in (0, PATIENCE):
        results = shop.app.ResultSet([shop.app.AsyncResult(str(each)) for each in range(7)])
        assert results.get(timeout) == list(range(7))


def test_chords_work_with_another_broker(tmp_path: Any, oarlock_member: Any) -> None:
    with closing(Shop(tmp_path, broker_url="memory://", broker_transport="memory")) as shop:
        chord = Chord(shop, oarlock_member, 2)
        with shop.app.connection_for_read() as connection:
            connection.default_channel.queue_purge("celery")  # All tests of a process share this broker.
            for position in (0, 0, 1, 1):
                chord.finish(position)
            assert connection.default_channel.queue_purge("celery") == 1


def test_a_worker_that_stalls_beyond_its_lock_does_not_send_the_body_again(
    shop: Shop, oarlock_member: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    chord, join = Chord(shop, oarlock_member, 1), backend_module.Backend._join

    def stall(*arguments: Any) -> Any:
        monkeypatch.setattr(backend_module.Backend, "_join", join)
        oarlock_member.advance(60)
        with ThreadPoolExecutor(1) as pool:
            pool.submit(chord.finish, 0).result()
        oarlock_member.advance(1)
        return join(*arguments)

    monkeypatch.setattr(backend_module.Backend, "_join", stall)
    chord.finish(0)
    assert len(chord.sent()) == 1


@pytest.mark.slow
def test_a_chord_without_room_fails_once_and_frees_its_room(shop: Shop, oarlock_member: Any) -> None:
    parts = oarlock_member.client.dict(f"{shop.prefix}-chords")
    parts.budget(1000)
    chord = Chord(shop, oarlock_member, 20, shop.total.s().on_error(shop.note.si("errback")))
    for position in range(20):
        chord.finish(position)
    oarlock_member.advance(1)
    assert (chord.result.state, len(chord.sent()), parts.size()) == ("FAILURE", 1, 0)


def test_a_chord_fails_although_the_cluster_has_no_room_to_note_that(
    shop: Shop, oarlock_member: Any, caplog: Any
) -> None:
    chord = Chord(shop, oarlock_member, 2)
    oarlock_member.client.submit(Structures.limit, 0)
    chord.finish(0)
    assert "a chord has failed" in caplog.text


@pytest.mark.parametrize("has_room", [True, False])
def test_a_nested_chord_does_not_wait_for_a_result_that_had_no_room(
    shop: Shop, oarlock_member: Any, caplog: Any, has_room: bool
) -> None:
    shop.app.conf.result_chord_join_timeout = PATIENCE if has_room else 0.1
    chord = Chord(shop, oarlock_member, 2)
    inner = shop.app.GroupResult("inner", [shop.app.AsyncResult(f"part{each}") for each in range(2)])
    shop.app.backend.apply_chord(("g", [inner]), None)
    if not has_room:
        for name in ("results", "results-overflow"):
            oarlock_member.client.dict(f"{shop.prefix}-{name}").budget(1)
    chord.finish(0)
    chord.finish(1)
    assert chord.sent() == (["[[[[0, 10"] if has_room else [])
    assert ("a result of its header is not stored" in caplog.text) != has_room


def test_a_nested_chord_survives_an_outage_that_outlasts_its_join_timeout(
    shop: Shop, oarlock_member: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    chord = Chord(shop, oarlock_member, 1)
    shop.app.backend.apply_chord(
        ("g", [shop.app.GroupResult("inner", [shop.app.AsyncResult("part0")])]), None
    )
    monkeypatch.setattr(backend_module, "changes", lambda *_: [])  # In an outage, a wait sees nothing.
    chord.finish(0)
    assert chord.sent() == ["[[[[0"]


def test_a_chord_fails_if_no_queue_gets_its_body(shop: Shop, oarlock_member: Any) -> None:
    chord = Chord(shop, oarlock_member, 1, shop.total.s().set(queue="mail", routing_key="post"))
    chord.finish(0)
    assert "no queue is bound" in str(chord.result.result)


def test_the_rpc_backend_is_refused(tmp_path: Any, oarlock_member: Any) -> None:
    with closing(Shop(tmp_path, result_backend="rpc://")) as shop, pytest.raises(UsageError, match="rpc://"):
        shop.note.delay(1)
