"""A pause of the event loop that comes near the election timeout is reported, with its cause."""

import _thread
import gc
import signal
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from unittest.mock import Mock

import pytest
from msgspec.structs import replace
from prometheus_client import CollectorRegistry

import oarlock
from oarlock.host import pauses
from oarlock.host.clock import monotonic
from oarlock.host.pauses import Cause, activity, cause_of_pause
from oarlock.monitoring import pause_findings
from oarlock.monitoring.doctor import diagnose
from oarlock.runtime.status import ReadyStatus, UsageStatus
from oarlock.server.processes import HOST, PortReservation
from tests.polling import until

PAUSE_SECONDS = 0.3
USAGE = UsageStatus(bytes=0, bytes_max=1, structures=0, structures_max=1)


class Sleeper(oarlock.StateMachine):
    @oarlock.command
    def sleep(self) -> None:
        time.sleep(PAUSE_SECONDS)


@pytest.fixture
def now(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[float]]:
    """A clock for the record of activities, which the test advances."""
    clock = [-1000.0]  # No real collection falls into its periods.
    monkeypatch.setattr(pauses, "monotonic", lambda: clock[0])
    monkeypatch.setattr(pauses, "_finished_queries", deque())
    monkeypatch.setattr(pauses, "_running_queries", {})
    pauses._finished.clear()
    yield clock
    pauses._finished.clear()


def work(now: list[float], cause: Cause, seconds: float) -> None:
    with activity(cause):
        now[0] += seconds


def test_the_work_that_took_most_of_a_pause_is_its_cause(now: list[float]) -> None:
    began = now[0]
    work(now, "checksum", 0.2)
    work(now, "snapshot", 0.7)
    assert cause_of_pause(began, now[0]) == "snapshot"
    assert cause_of_pause(began, began + 0.25) == "checksum"
    assert cause_of_pause(began, began + 2) == "application"


def test_work_on_the_loop_counts_before_work_in_another_thread(now: list[float]) -> None:
    began = now[0]
    with ThreadPoolExecutor(1) as thread:
        thread.submit(work, now, "loading", 1.0).result()
    assert cause_of_pause(began, now[0]) == "loading"
    pauses.note_activity("command", 0.6)
    assert cause_of_pause(began, now[0]) == "command"


def run_query(now: list[float], name: str, seconds: float) -> None:
    with pauses.slow_query(name):
        now[0] += seconds


def starvation_log(*, is_shared: bool = True) -> pause_findings.StarvationLog:
    return pause_findings.StarvationLog(lambda: Mock(ready=None), is_shared=is_shared)


@pytest.mark.parametrize("is_shared", [False, True])
@pytest.mark.parametrize("interval", [0.005, 0.0005])
def test_the_warning_advises_only_what_is_not_done_yet(
    is_shared: bool, interval: float, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("sys.getswitchinterval", lambda: interval)
    starvation_log(is_shared=is_shared).report("threads", 1.0)
    assert ("shared=True" in caplog.text) == (not is_shared)
    assert ("setswitchinterval" in caplog.text) == (interval == 0.005)


def test_the_warning_names_each_slow_query_once_but_not_those_that_it_delays(
    now: list[float], caplog: pytest.LogCaptureFixture
) -> None:
    log = starvation_log()
    for name in ("report", "report", "export"):
        run_query(now, name, 1.0)
        for _ in range(30):
            run_query(now, "page", 0.1)
        log.report("threads", 1.5)
        now[0] += 60
    first, second = caplog.messages
    assert "the slow query 'report'" in first
    assert "the slow query 'export'" in second


def test_the_warning_blames_no_old_or_short_query(now: list[float], caplog: pytest.LogCaptureFixture) -> None:
    run_query(now, "old", 10.0)
    now[0] += 60
    run_query(now, "short", 0.1)
    starvation_log().report("threads", 1.5)
    assert "held the GIL: compute in other processes" in caplog.text


def test_a_collection_counts_before_the_work_that_it_interrupts() -> None:
    class Slow:
        def __del__(self) -> None:
            times.append(monotonic())
            time.sleep(0.01)
            times.append(monotonic())

    times: list[float] = []
    with pauses.watching_collections(), activity("command"):
        cycle: list[object] = [Slow()]
        cycle.append(cycle)
        del cycle
        gc.collect(1)
    assert cause_of_pause(*times) == "garbage_collection"


def test_a_signal_that_arrives_during_a_collection_reaches_the_program() -> None:
    class Cycle:
        itself: object

    def interrupt(number: int, frame: object) -> None:
        raise TimeoutError

    gc.collect()  # The finalizers of earlier tests' garbage would run the handler, and discard its exception.
    others, before = gc.callbacks[:], signal.signal(signal.SIGUSR1, interrupt)
    gc.callbacks.clear()  # Hypothesis has a callback, too.
    try:
        cycle = Cycle()
        cycle.itself = cycle
        # Only code in C runs between the signal and the end of the collection.
        Cycle.__del__ = staticmethod(partial(_thread.interrupt_main, signal.SIGUSR1))  # type: ignore[attr-defined]
        with pauses.watching_collections(), pytest.raises(TimeoutError):  # noqa: PT012
            del cycle
            gc.collect(1)
    finally:
        signal.signal(signal.SIGUSR1, before)
        gc.callbacks[:] = others


@pytest.mark.slow
async def test_doctor_and_the_metrics_name_the_cause_of_a_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pause_findings, "RECENT_SECONDS", 300.0)
    with closing(PortReservation()) as ports:
        peers = {"a": f"http://{HOST}:{ports.take()}"}
        replica = oarlock.Replica(
            Sleeper(), name="a", data_dir=None, initial_cluster=peers, election_timeout=0.5
        )
        async with replica:
            await replica.submit(Sleeper.sleep)
            await until(lambda: "The cause was a command" in str(diagnose({"a": replica.status()})))
            time.sleep(PAUSE_SECONDS)  # noqa: ASYNC251
            await until(
                lambda: "The cause was the application's own" in str(diagnose({"a": replica.status()}))
            )
            ready = replace(replica.status(), ready=ReadyStatus(usage=USAGE))
            assert "overloaded machine" in str(list(pause_findings.pause_findings(ready, "a")))
            registry = CollectorRegistry()
            registry.register(replica.collector())
            name = "oarlock_pause_duration_seconds_count"
            assert registry.get_sample_value(name, {"cause": "command"}) == 1
            assert registry.get_sample_value(name, {"cause": "snapshot"}) == 0
