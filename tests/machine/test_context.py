"""The context variables with which commands, queries and snapshots run."""

import asyncio
import decimal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from contextvars import Context, ContextVar
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

import oarlock
import oarlock.sync
from oarlock.batteries import Dict
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.extensions import encode_enable
from oarlock.machine.clock import QueryClock
from oarlock.machine.values.calls import encode_call
from oarlock.server.processes import HOST, PortReservation
from tests.machine.snapshots.test_snapshot import apply, copied
from tests.polling import PATIENCE

TENANT: ContextVar[str] = ContextVar("tenant", default="none")


class Shares(oarlock.StateMachine):
    last: Decimal = Decimal(0)

    @oarlock.command
    def split(self) -> str:
        self.last = Decimal(2) / 3
        return str(self.last)

    @oarlock.query
    def preview(self) -> str:
        return str(Decimal(2) / 3)

    @oarlock.command
    def tenant(self) -> str:
        return TENANT.get()

    @oarlock.command
    def coarsen(self) -> None:
        decimal.getcontext().prec = 1


SPLIT = encode_call(Shares.split, (), {})


@pytest.fixture
def options(tmp_path: Path) -> Iterator[dict[str, Any]]:
    with closing(PortReservation()) as ports:
        yield {
            "name": "a",
            "data_dir": tmp_path,
            "initial_cluster": {"a": f"http://{HOST}:{ports.take()}"},
            "serve": f"http://{HOST}:{ports.take()}",
            "request_timeout": PATIENCE,
        }


def at_level_3(machine: Any) -> MachineAdapter:
    adapter = MachineAdapter(machine)
    adapter.extensions.enable(3)
    return adapter


def test_blocking_and_remote_calls_and_a_replay_round_as_the_program_has_said(options: Any) -> None:
    with decimal.localcontext(prec=3):
        replica = oarlock.sync.Replica(Shares(), **options)
    with replica, oarlock.sync.connect(Shares, options["serve"], request_timeout=PATIENCE) as client:
        for way in (replica, client):
            assert (way.submit(Shares.split), way.query(Shares.preview)) == ("0.667", "0.667")
        assert replica.peek(Shares.preview) == "0.667"
    with decimal.localcontext(prec=3):
        assert oarlock.replay(Shares(), options["data_dir"]).compared


async def test_the_context_of_the_start_counts_and_not_that_of_a_caller(options: Any) -> None:
    async def call() -> list[str]:
        TENANT.set("ann")
        with decimal.localcontext(prec=9):
            return [await replica.submit(Shares.tenant), await replica.query(Shares.preview)]

    replica = oarlock.Replica(Shares(), **options)
    with decimal.localcontext(prec=3):
        await replica.start()
    try:
        assert await asyncio.create_task(call()) == ["none", "0.667"]
    finally:
        await replica.close()


def test_the_context_of_the_import_counts_if_another_thread_creates_the_member() -> None:
    with decimal.localcontext(prec=3):

        class Imported(Shares):
            pass

    def create() -> MachineAdapter:
        decimal.getcontext()  # any computation gives a thread the default context
        return at_level_3(Imported())

    assert apply(Context().run(create), SPLIT) == ["0.667"]


def test_entries_before_feature_level_3_run_as_they_did() -> None:
    with decimal.localcontext(prec=3):
        adapter = MachineAdapter(Shares())
    with decimal.localcontext(prec=2):
        results = apply(adapter, encode_enable(2), SPLIT, encode_enable(3), SPLIT)
    assert results == [None, "0.67", None, "0.667"]


def test_a_query_cannot_change_the_context_of_commands() -> None:
    with decimal.localcontext(prec=3):
        adapter = at_level_3(shares := Shares())
        adapter.read(shares.coarsen, QueryClock(0))
        assert apply(adapter, SPLIT) == ["0.667"]


def test_a_decimal_context_that_a_command_has_changed_is_a_part_of_the_state() -> None:
    adapter, other = at_level_3(Shares()), at_level_3(Shares())
    with decimal.localcontext() as own:
        apply(adapter, encode_call(Shares.coarsen, (), {}))
        assert (apply(adapter, SPLIT), own.prec) == (["0.7"], 28)
    copied(adapter, other)
    assert apply(other, SPLIT) == ["0.7"]
    copied(at_level_3(Shares()), other)
    assert apply(other, SPLIT) == [str(Decimal(2) / 3)]


@pytest.mark.parametrize(("level", "share"), [(2, "0.67"), (3, "0.667")])
def test_a_query_sees_the_variables_of_its_caller(level: int, share: str) -> None:
    def call() -> tuple[str, str]:
        TENANT.set("ann")
        with decimal.localcontext(prec=2):
            return adapter.read(lambda: (TENANT.get(), shares.preview()), QueryClock(0))

    with decimal.localcontext(prec=3):
        adapter = MachineAdapter(shares := Shares())
    adapter.extensions.enable(level)
    assert Context().run(call) == ("ann", share)


def test_a_module_may_change_its_decimal_context_below_the_class() -> None:
    scope = {"Shares": Shares, "decimal": decimal}
    Context().run(exec, "class Imported(Shares): pass\ndecimal.getcontext().prec = 3", scope)
    assert apply(Context().run(at_level_3, scope["Imported"]()), SPLIT) == ["0.667"]


@dataclass
class Price:
    amount: Decimal

    def __post_init__(self) -> None:
        self.amount = +self.amount


def test_worker_threads_verify_and_decode_a_snapshot_in_the_same_context() -> None:
    with decimal.localcontext(prec=40):
        source, target = at_level_3(Dict[int, Price]()), at_level_3(Dict[int, Price]())
        source.machine[1] = price = Price(Decimal(2) / 3)
    with ThreadPoolExecutor(1) as pool, closing(source.capture()) as capture:
        target.install(pool.submit(target.prepare, capture.chunks()).result(), 1)
    assert target.machine[1] == price
