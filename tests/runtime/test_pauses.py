"""Which delays of the event loop count as a pause, and which as starvation."""

import asyncio
import sys
from contextlib import suppress
from types import SimpleNamespace

import pytest

from oarlock.host.contention import ThreadUsage
from oarlock.runtime import pauses

STARVED_SECONDS = pauses._STARVED_SECONDS
"""The real threshold, which a fixture lifts for all tests."""


async def watch(monkeypatch, delays, *, by_threads=False, election_timeout=0.5):
    """Delay the first checks of a period, and return the causes of its pauses and of its starvation."""
    loop, delays, paused, starved, lost = asyncio.get_running_loop(), iter([0.0, *delays]), [], [], 0.0

    def usage():
        nonlocal lost
        lost += next(delays, 0.0)
        waited = lost if by_threads else 0.0
        return ThreadUsage(loop.time() + lost, 0.0, waited, round(waited / sys.getswitchinterval()))

    monkeypatch.setattr(pauses, "_STARVED_SECONDS", STARVED_SECONDS)
    monkeypatch.setattr(ThreadUsage, "now", usage)
    monkeypatch.setattr(pauses, "cause_of_pause", lambda began, ended: "application")
    runtime = SimpleNamespace(
        raft=SimpleNamespace(config=SimpleNamespace(election_timeout=election_timeout)),
        sequencer=None,
        observations=SimpleNamespace(paused=lambda cause, seconds, at: paused.append(cause)),
    )
    with suppress(TimeoutError):
        async with asyncio.timeout(2 * pauses.PERIOD_SECONDS):
            await pauses.watch_pauses(runtime, lambda cause, seconds: starved.append(cause))
    return paused, starved


@pytest.mark.parametrize(
    ("election_timeout", "delay", "is_pause", "is_starved"),
    [
        (0.5, 0.15, False, False),
        (0.5, 0.25, True, False),
        (0.5, 0.9, True, False),
        (0.5, 1.0, True, True),
        (0.1, 0.15, False, False),
        (3.0, 1.1, False, False),
        (3.0, 2.6, True, False),
        (3.0, 3.0, True, True),
    ],
)
async def test_a_pause_starves_a_member_if_it_takes_a_second_and_an_election_timeout(
    monkeypatch, election_timeout, delay, is_pause, is_starved
):
    paused, starved = await watch(monkeypatch, [delay], election_timeout=election_timeout)
    assert (paused, starved) == (["application"] * is_pause, ["application"] * is_starved)


@pytest.mark.parametrize(
    ("delays", "by_threads", "expected"),
    [
        (12 * [0.1], True, []),
        (13 * [0.1], True, ["threads"]),
        (3 * [0.5], True, ["threads"]),
        (30 * [0.1], False, []),
        (3 * [0.5], False, []),
    ],
)
async def test_shorter_delays_only_add_up_if_threads_cause_them(monkeypatch, delays, by_threads, expected):
    _, starved = await watch(monkeypatch, delays, by_threads=by_threads)
    assert starved == expected
