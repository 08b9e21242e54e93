"""Results are read as from Redis, and what Celery adds to them cannot make a task fail."""

from typing import Any

import celery.exceptions
import pytest
from celery.app.task import Context
from celery.exceptions import ChordError

import oarlock.sync
from oarlock.celery.settings import warn_once
from tests.celery.conftest import Shop
from tests.celery.test_backend import Chord
from tests.celery.test_delivery import Names
from tests.polling import PATIENCE

LARGE = "x" * 2_100_000


def test_mget_returns_a_list_in_the_order_of_the_keys(shop: Shop) -> None:
    """Airflow's scheduler depends on this."""
    backend = shop.app.backend
    backend.mark_as_done("one", 1)
    backend.mark_as_done("two", 2)
    keys = [backend.get_key_for_task(each) for each in ("two", "unknown", "one", "two")]
    values = backend.mget(keys)
    assert [each and backend.decode_result(each)["result"] for each in values] == [2, None, 1, 2]
    assert backend.mget([]) == []
    assert {key: meta["result"] for key, meta in backend.get_many(["one", "two"])} == {"one": 1, "two": 2}


@pytest.mark.parametrize("task_id", [Names.POST, b"post"])
def test_an_id_or_a_key_means_its_text(shop: Shop, task_id: Any) -> None:
    backend = shop.app.backend
    backend.mark_as_done(task_id, 1)
    assert backend.get_task_meta("post").get("task_id") == "post"
    backend.set(task_id, "value")
    assert (backend.get("post"), backend.get(task_id), *backend.mget([task_id])) == ("value",) * 3


@pytest.mark.slow
def test_a_result_is_stored_without_the_children_or_arguments_that_have_no_room(shop: Shop) -> None:
    shop.app.conf.result_extended = True
    backend, child = shop.app.backend, shop.app.AsyncResult
    backend.mark_as_done("parent", "ok", Context(args=[1], _children=[child(LARGE)]))
    backend.mark_as_done("reader", "ok", Context(args=[LARGE], _children=[child("child")]))
    parent, reader = map(shop.app.AsyncResult, ["parent", "reader"])
    assert (parent.result, parent.args, parent.children) == ("ok", [1], [])
    assert (reader.result, reader.args, reader.children) == ("ok", None, [child("child")])


@pytest.mark.slow
def test_a_failure_is_stored_however_long_its_message_is(shop: Shop, oarlock_member: Any) -> None:
    chord = Chord(shop, oarlock_member, 1)
    request = Context(id="part", group="g", group_index=0, chord=dict(chord._body))
    shop.app.backend.mark_as_failure("part", LookupError(LARGE), f"Traceback {LARGE} end", request)
    failed = shop.app.AsyncResult("part")
    assert isinstance(failed.result, LookupError)
    assert (failed.traceback[:9], failed.traceback[-3:]) == ("Traceback", "end")
    assert "Dependency part raised LookupError" in str(chord.result.result)


@pytest.mark.slow
@pytest.mark.parametrize("parts", [1, 2])
def test_a_chord_whose_results_are_too_large_names_the_way_out(
    shop: Shop, oarlock_member: Any, parts: int
) -> None:
    chord = Chord(shop, oarlock_member, parts)
    for position in range(parts):
        request = Context(id=f"part{position}", group="g", group_index=position, chord=dict(chord._body))
        shop.app.backend.on_chord_part_return(request, "SUCCESS", LARGE[::parts])
    with pytest.raises(ChordError, match="store the data elsewhere, and return its key"):
        chord.result.get(0)


@pytest.mark.slow
def test_the_reader_of_a_shortened_result_is_warned_once(shop: Shop, caplog: Any) -> None:
    """Otherwise, `collect` would skip the children in silence."""
    shop.app.backend.mark_as_done("parent", "ok", Context(_children=[shop.app.AsyncResult(LARGE)]))
    warn_once.cache_clear()  # The reader is another process.
    caplog.clear()
    for _ in range(2):
        assert [value for _, value in shop.app.AsyncResult("parent").collect()] == ["ok"]
    [warning] = [each.getMessage() for each in caplog.records if each.name == "oarlock.celery"]
    assert "parent" in warning
    assert warning.endswith("children")


def test_a_chord_whose_id_is_an_enum_finishes(shop: Shop, oarlock_member: Any) -> None:
    backend, body = shop.app.backend, shop.total.s()
    body.freeze()
    backend.set_chord_size(Names.POST, 1)
    backend.add_to_chord(Names.POST, None)
    queue, sent = oarlock_member.client.queue(f"{shop.prefix}/celery"), []
    for position in range(2):  # The message of a part has the ID as text.
        request = Context(id=f"part{position}", group="post", group_index=position, chord=dict(body))
        backend.on_chord_part_return(request, "SUCCESS", 1)
        sent.append(queue.size())
    assert sent == [0, 1]


async def test_calls_block_a_running_event_loop_as_they_do_on_redis(shop: Shop) -> None:
    """An application may send tasks from an asynchronous view, or while its server starts."""
    result = shop.note.delay(1)
    assert result.state == "PENDING"
    with pytest.raises(celery.exceptions.TimeoutError):
        result.get(0.01)
    shop.app.backend.mark_as_done(result.id, 2)
    assert result.get(PATIENCE) == 2
    assert shop.app.control.inspect(timeout=0.01).ping() is None
    shop.app.pool.force_close_all()
    with pytest.raises(oarlock.UsageError, match="would block the event loop"):
        oarlock.sync.connect().structures()
