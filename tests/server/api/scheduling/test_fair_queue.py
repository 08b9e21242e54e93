"""Clients get their turn, even next to one that floods the queue."""

from oarlock.server.api.scheduling.fair_queue import FairQueue

HERE = "ipv4:10.0.0.1:"
THERE = "ipv4:10.0.0.2:"


def emptied(queue: FairQueue[str]) -> str:
    items = ""
    while queue:
        items += queue.take()
    return items


def test_addresses_take_turns_and_then_the_connections_of_each() -> None:
    queue = FairQueue[str](100)
    for port, items in (("1", "aaaa"), ("2", "bb"), ("3", "c")):
        for item in items:
            assert queue.add(HERE + port, item) == []
    queue.add(THERE + "1", "x")
    queue.add(THERE + "1", "y")
    assert queue.take() == "a"
    queue.add("unix:", "u")
    assert emptied(queue) == "xbuycabaa"


def test_a_full_queue_drops_the_latest_request_of_the_client_with_most_in_it() -> None:
    queue = FairQueue[str](6)
    for item in "123":
        queue.add(HERE + "1", item)
    for port in "45":
        queue.add(HERE + port, port)
    queue.add(THERE + "1", "x")
    assert queue.add(THERE + "1", "y") == ["3"]
    assert queue.add(HERE + "6", "6") == ["2"]
    # Now every connection of that address has one request: the latest has to leave.
    assert queue.add(HERE + "7", "7") == ["7"]
    assert emptied(queue) == "1x4y56"
    assert queue.add(HERE + "1", "again") == []


def test_larger_requests_count_for_more() -> None:
    queue = FairQueue[str](10)
    queue.add(HERE + "1", "a", 3)
    queue.add(HERE + "1", "b", 3)
    for item in "cd":
        queue.add(HERE + "2", item)
    assert queue.add(HERE + "3", "e", 5) == ["b"]
    assert queue.add(THERE + "1", "f", 1) == ["e"]
    assert queue.add(HERE + "1", "g", 11) == ["g"]
    assert emptied(queue) == "afcd"
