"""`Queue` and `PriorityQueue`: no item is lost, and each has one worker at a time."""

import pytest

from oarlock.batteries import Full, PriorityQueue, Queue, Task
from oarlock.errors import UsageError
from oarlock.machine import at
from tests.batteries.restoring import restored


def filled(*items: str) -> Queue[str]:
    queue = Queue[str]()
    for item in items:
        queue.put(item)
    return queue


def test_items_are_handed_out_in_order_and_removed_when_they_are_done() -> None:
    queue = filled("a", "b")
    with at(0):
        first, second = queue.get(), queue.get()
        assert (first, second, queue.get()) == (Task(1, "a", 1), Task(2, "b", 1), None)
        assert (queue.size(), queue.waiting()) == (2, 0)
        assert (queue.done(1), queue.done(1)) == (True, False)
        assert queue.size() == 1


def test_an_item_is_handed_out_again_once_its_worker_is_late() -> None:
    queue = filled("a", "b")
    with at(0):
        assert queue.get(10) == Task(1, "a", 1)
    with at(9.999):
        assert queue.get(10) == Task(2, "b", 1)
        assert queue.get(10) is None
    with at(10):
        assert queue.get(10) == Task(3, "a", 2)
        assert (queue.done(1), queue.done(3)) == (False, True)


def test_a_late_worker_is_done_if_nobody_else_has_the_item() -> None:
    queue = filled("a")
    with at(0):
        queue.get(1)
    with at(5):
        assert queue.done(1)
        assert queue.get() is None


def test_a_worker_can_ask_for_more_time() -> None:
    queue = filled("a")
    with at(0):
        queue.get(10)
    with at(8):
        assert queue.extend(1, 10)
        assert queue.extend(1, 1)  # never shortens its time
    with at(17.5):
        assert queue.get() is None
    with at(18):
        assert queue.get() == Task(2, "a", 2)
        assert not queue.extend(1, 10)


def test_an_item_that_is_given_back_returns_to_its_place() -> None:
    queue = filled("a", "b", "c")
    with at(0):
        queue.get()
        queue.get()
        assert (queue.give_back(2), queue.give_back(2), queue.give_back(1)) == (True, False, True)
        assert [queue.get().item for _ in "abc"] == ["a", "b", "c"]


def test_a_priority_queue_hands_out_the_lowest_number_first() -> None:
    queue = PriorityQueue[str]()
    for item, priority in (("later", 5), ("first", -1), ("second", -1)):
        queue.put(item, priority)
    queue.put("usual")
    with at(0):
        assert [queue.get().item for _ in range(4)] == ["first", "second", "usual", "later"]


def test_a_restored_queue_continues_in_the_same_way() -> None:
    queue = filled("a", "b", "c")
    with at(0):
        queue.get(10)
        queue.get(5)
    copy = restored(queue)
    with at(5):
        answers = [[each.get(), each.get(), each.get(), each.done(1), each.size()] for each in (copy, queue)]
    assert answers[0] == answers[1] == [Task(3, "b", 2), Task(4, "c", 1), None, True, 2]


def test_confirmed_tasks_take_no_memory() -> None:
    queue = Queue[int]()
    with at(0):
        for number in range(1000):
            queue.put(number)
            assert queue.done(queue.get().token)
    assert len(queue._deadlines) < 200


def test_limits_are_checked() -> None:
    queue = filled("a", "b")
    queue.limit(2)
    with pytest.raises(Full, match=r"Queue has 2 items, and its limit is 2"):
        queue.put("c")
    with at(0):
        for seconds in (0, -1, float("nan"), float("inf"), 86_401):
            with pytest.raises(UsageError, match="a time limit must be"):
                queue.get(seconds)
        assert queue.get().item == "a"
    queue.clear()
    assert (queue.size(), queue.waiting()) == (0, 0)
