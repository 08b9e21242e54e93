"""A consumer can prefer some of its queues."""

from typing import Any

import pytest

from oarlock import UsageError


def test_a_queue_is_only_served_while_those_before_it_are_empty(oarlock_member: Any) -> None:
    queues = [oarlock_member.client.queue(name) for name in "abc"]
    for queue in queues * 2:
        queue.put(queue.name)
    with oarlock_member.client.consumer(*queues, prefetch=6) as consumer:
        consumer.order = ["c", "not added yet", "b"]
        assert [each.item for _ in range(6) for each in consumer.take(0)] == list("ccbbaa")


def test_an_order_does_not_slow_a_consumer_of_one_queue(oarlock_member: Any) -> None:
    queue = oarlock_member.client.queue("mail")
    for number in range(3):
        queue.put(number)
    with oarlock_member.client.consumer(queue, prefetch=3) as consumer:
        consumer.order = ["mail"]
        assert [each.item for each in consumer.take(0)] == [0, 1, 2]


def test_an_order_that_would_have_no_effect_is_refused(oarlock_member: Any) -> None:
    queue = oarlock_member.client.queue("mail")
    with oarlock_member.client.consumer(queue) as consumer:
        for order in ("mail", [queue], {"mail", "sms"}, None):
            with pytest.raises(UsageError, match="a list of the names of queues"):
                consumer.order = order
        assert consumer.order == ()
