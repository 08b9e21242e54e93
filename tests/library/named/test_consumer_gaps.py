"""Where the notice of a gap comes among a consumer's deliveries."""

import pytest

import oarlock
from oarlock import sync
from oarlock.library.named.state import channels

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster(oarlock_member) -> sync.Cluster:
    return oarlock_member.client


def events_of(consumer) -> list[object]:
    """Return the items that are available, and the list of channels of each notice."""
    events = []
    while True:
        try:
            if not (deliveries := consumer.take(0)):
                return events
            events += [each.item for each in deliveries]
        except oarlock.MessagesMissed as missed:
            events.append(missed.channels)


def test_a_message_arrives_before_the_notice_of_a_lease_that_was_lost_while_it_was_decoded(
    cluster, oarlock_member, monkeypatch
):
    prices = cluster.channel("prices", int)
    consumer, decode = cluster.consumer(prices), prices._item

    def decode_for_longer_than_the_lease(stored):
        oarlock_member.advance(31)
        consumer._lease.has_ended = True  # The next renewal would find this out.
        assert prices.broadcast(3) == 0
        return decode(stored)

    prices.broadcast(2)
    monkeypatch.setattr(prices, "_item", decode_for_longer_than_the_lease)
    assert events_of(consumer) == [2, ["prices"]]


def test_the_notice_of_an_unreadable_message_takes_its_place(cluster):
    prices, texts = cluster.channel("prices", int), cluster.channel("prices", str)
    queue = cluster.queue("q", str)
    consumer = cluster.consumer(prices, queue)
    for message in (1, "two", "three", 4, "five"):
        (prices if isinstance(message, int) else texts).broadcast(message)
    queue.put("job")
    assert events_of(consumer) == [1, ["prices"], 4, ["prices"], "job"]


def test_one_notice_names_all_channels_that_have_overflowed(cluster, monkeypatch):
    monkeypatch.setattr(channels, "MESSAGES_MAX", 1)
    left, right = cluster.channel("left", int), cluster.channel("right", int)
    consumer = cluster.consumer(left, right)
    for channel, message in ((left, 1), (left, 2), (right, 3), (right, 4)):
        channel.broadcast(message)
    assert events_of(consumer) == [["left", "right"], 2, 4]


def test_a_subscription_that_the_cluster_has_ended_is_noticed_once_and_before_a_job(cluster):
    prices, queue = cluster.channel("prices", int), cluster.queue("q", str)
    consumer = cluster.consumer(prices, queue)
    consumer._block(lambda: consumer._lease.unsubscribe(consumer._requests, "prices"))
    consumer._lease.cursors["prices"] = 0  # The response to that request was lost.
    queue.put("job")
    assert events_of(consumer) == [["prices"], "job"]
