"""Lookups of host names, with name servers that answer late or never."""

import asyncio
import socket
import threading

import pytest

from oarlock.host.lookups import LookupHangs, look_up


class SlowNames:
    """Stands in for the name servers: they answer for `slow.test` only once `answer` is set."""

    def __init__(self):
        self.answer = threading.Event()
        self.threads = []
        self._real = socket.getaddrinfo

    def __call__(self, host, port, family, kind, protocol=0, flags=0):
        if host == "slow.test" and not flags & socket.AI_NUMERICHOST:
            self.threads.append(threading.current_thread())
            self.answer.wait()
            host = "127.0.0.9"
        return self._real(host, port, family, kind, protocol, flags)


@pytest.fixture
def names(monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", names := SlowNames())
    yield names
    names.answer.set()


async def test_a_name_that_hangs_takes_one_thread_and_delays_no_other_name(names):
    for _ in range(50):
        with pytest.raises(LookupHangs, match=r"the lookup of the name slow\.test hangs"):
            await look_up("slow.test", 1, 0.001)
    assert await look_up("localhost", 1, 60.0)
    assert await asyncio.to_thread(len, names.threads) == 1


async def test_the_next_attempt_gets_a_result_that_came_too_late(names):
    with pytest.raises(LookupHangs):
        await look_up("slow.test", 1, 0.001)
    names.answer.set()
    assert (await look_up("slow.test", 1, 60.0))[0][4] == ("127.0.0.9", 1)
    assert len(names.threads) == 1
    await look_up("slow.test", 1, 60.0)
    assert len(names.threads) == 2, "a result is not cached, because the address may change"


async def test_a_cancelled_caller_does_not_end_the_lookup_of_another(names):
    first, second = (asyncio.create_task(look_up("slow.test", 1, 60.0)) for _ in range(2))
    await asyncio.sleep(0)
    first.cancel()
    names.answer.set()
    assert await second


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
async def test_an_ip_address_needs_no_lookup(host):
    assert (await look_up(host, 1, 0.0))[0][4][:2] == (host, 1)
