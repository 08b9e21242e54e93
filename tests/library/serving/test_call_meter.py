"""A member counts and times its callers' calls, under the names of the class's methods and no others."""

import asyncio
from typing import Any

import msgspec
import pytest

import oarlock
from oarlock.batteries import Dict
from oarlock.library.outcomes import outcome_of
from oarlock.machine.values.calls import Call, encode_decoded
from tests.library.shops import ObjectShop, TableShop, shops
from tests.polling import PATIENCE

GOOD = {"price": 5}


def samples(replica: Any, name: str) -> dict[str, float]:
    """Return the values of a metric that are not 0, by their labels."""
    found = (each for family in replica.collector().collect() for each in family.samples)
    return {" ".join(each.labels.values()): each.value for each in found if each.name == name and each.value}


@pytest.mark.parametrize("kind", [ObjectShop, TableShop])
async def test_each_call_is_counted_once_with_its_outcome(kind: Any) -> None:
    async with shops(kind) as [(replica, client)], await replica.session() as session:
        for caller in (replica, client, session):
            for articles in ([GOOD], [GOOD] * 3, [GOOD, {}]):
                await asyncio.gather(
                    *(caller.submit(kind.place, each) for each in articles), return_exceptions=True
                )
        for caller in (replica, client):
            await asyncio.gather(
                *(caller.query(kind.quote, each) for each in (GOOD, {})), return_exceptions=True
            )
            with pytest.raises(oarlock.UsageError, match="the limit is"):
                await caller.submit(kind.place, {"x" * (3 << 20): 1})
        assert samples(replica, "oarlock_calls_total") == {
            "command place ok": 15,
            "command place failed": 3,
            "command place refused": 1,  # The member does not decode a client's command of this size.
            "query quote ok": 2,
            "query quote failed": 2,
        }
        durations = "oarlock_call_duration_seconds"
        assert samples(replica, f"{durations}_count") == {"command place": 19, "query quote": 4}
        assert 0 < samples(replica, f"{durations}_sum")["command place"] < 19 * PATIENCE


async def test_every_outcome_of_every_method_starts_at_zero() -> None:
    async with shops(ObjectShop) as [(replica, _)]:
        [calls] = (each for each in replica.collector().collect() if each.name == "oarlock_calls")
    errors = [
        *(None, KeyError(), oarlock.Busy("full"), oarlock.RequestTimeout(1, True)),
        *(oarlock.OutcomeUnknown("lost"), asyncio.CancelledError()),
    ]
    for method in ("place", "quote", "stock.set"):
        counts = {
            each.labels["outcome"]: each.value for each in calls.samples if each.labels["method"] == method
        }
        assert counts == dict.fromkeys(map(outcome_of, errors), 0)


async def test_the_methods_in_one_batch_are_told_apart() -> None:
    async with shops(ObjectShop) as [(replica, _)]:
        stock = replica.part(replica.machine.stock)
        await asyncio.gather(*(stock.submit(Dict.set, key, 1) for key in "ab"), stock.submit(Dict.pop, "a"))
        assert await stock.query(Dict.values) == [1]
        assert samples(replica, "oarlock_calls_total") == {
            "command stock.set ok": 2,
            "command stock.pop ok": 1,
            "query stock.values ok": 1,
        }


async def test_a_client_cannot_add_a_label() -> None:
    async with shops(ObjectShop) as [(replica, client)]:
        unknown = encode_decoded(Call("invented"))
        for request in (
            client._access.send(unknown, PATIENCE),
            client._access.query_encoded(unknown, PATIENCE, 0),
            client._access.query_encoded(b"\xc1", PATIENCE, 0),
        ):
            with pytest.raises(oarlock.UsageError):
                await request
        async with client.lock("built in"):
            former = Call("order", [msgspec.Raw(msgspec.msgpack.encode(GOOD))])
            await client._access.send(encode_decoded(former), PATIENCE)
        assert samples(replica, "oarlock_calls_total") == {"command place ok": 1}


def test_an_outcome_says_whether_the_call_may_have_run() -> None:
    errors = [
        oarlock.Busy("full"),
        oarlock.RequestTimeout(1, True),
        oarlock.OutcomeUnknown("lost"),
        oarlock.Stopped("closing", outcome_unknown=True),
        asyncio.CancelledError(),
    ]
    assert [*map(outcome_of, errors)] == ["refused", "timeout", "unknown", "unknown", "cancelled"]
