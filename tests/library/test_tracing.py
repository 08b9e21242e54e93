"""Calls are client spans of OpenTelemetry, and the spans of a method join no unrelated trace."""

import subprocess
import sys
from collections.abc import Iterator
from decimal import Decimal
from io import StringIO
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.util._once import Once

import oarlock
from oarlock import sync
from oarlock.batteries import Dict
from oarlock.library import tracing
from tests.library import test_replica
from tests.library.remote.test_exceptions import Frozen, Seat
from tests.library.shops import ObjectShop, TableShop, shops
from tests.polling import PATIENCE
from tests.test_operations_guides import GUIDE, blocks

port = test_replica.port


def span(name: str) -> Any:
    return trace.get_tracer("shop").start_as_current_span(name)


class Traced:
    @oarlock.command(unsafe_skip_determinism_check=True)
    def write(self) -> None:
        with span("in write"):
            pass

    @oarlock.query
    def read(self) -> None:
        with span("in read"):
            pass

    @oarlock.query
    def raise_frozen(self) -> None:
        raise Frozen(Seat(1, Decimal(2)))


class TracedObjects(Traced, ObjectShop):
    pass


class TracedTables(Traced, TableShop):
    pass


@pytest.fixture
def spans(monkeypatch: pytest.MonkeyPatch) -> Iterator[InMemorySpanExporter]:
    """Configure OpenTelemetry as the guide does. A program could only do that once."""
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", None)
    monkeypatch.setattr(trace, "_TRACER_PROVIDER_SET_ONCE", Once())
    assert not tracing.is_on()
    _, setup = blocks(GUIDE / "metrics.md", "python")
    exec(setup.replace("ConsoleSpanExporter()", "ConsoleSpanExporter(out=out)"), names := {"out": StringIO()})
    names["provider"].add_span_processor(SimpleSpanProcessor(exporter := InMemorySpanExporter()))
    yield exporter
    names["provider"].shutdown()


async def test_a_frozen_exception_passes_through_a_span(spans: InMemorySpanExporter) -> None:
    async with shops(TracedObjects) as [callers]:
        for caller in callers:
            with pytest.raises(Frozen):
                await caller.query(TracedObjects.raise_frozen)
            assert spans.get_finished_spans()[-1].attributes["error.type"] == "Frozen"


async def test_each_call_is_a_client_span_without_its_arguments(spans: InMemorySpanExporter) -> None:
    async with shops(ObjectShop) as [(replica, client)]:
        for caller, member in [(replica, "a"), (client, client.endpoint)]:
            spans.clear()
            with span("request") as request:
                await caller.submit(caller.machine.stock.set, "secret", 1)
                await caller.part(caller.machine.stock).query(Dict.get, "secret")
                async with await caller.session() as session, caller.lock("untraced"):
                    with pytest.raises(oarlock.CommandFailed):
                        await session.submit(ObjectShop.place, {"secret": 1})
            *calls, _ = spans.get_finished_spans()
            assert [each.name for each in calls] == ["submit stock.set", "query stock.get", "submit place"]
            assert all((each.kind, each.parent) == (trace.SpanKind.CLIENT, request.context) for each in calls)
            assert [each.status.is_ok for each in calls] == [True, True, False]
            assert calls[0].attributes["oarlock.outcome"] == "ok"
            assert calls[2].attributes == {
                "oarlock.kind": "command",
                "oarlock.method": "place",
                "oarlock.member": member,
                "oarlock.outcome": "failed",
                "error.type": "KeyError",
            }
            assert not any(word in each.to_json() for each in calls for word in ("secret", "price"))


def test_a_blocking_call_is_in_the_trace_of_its_thread(spans: InMemorySpanExporter, port: int) -> None:
    options = {"initial_cluster": {"a": f"http://127.0.0.1:{port}"}, "request_timeout": PATIENCE}
    with (
        sync.Replica(ObjectShop(), name="a", data_dir=None, **options) as replica,
        span("request") as request,
    ):
        replica.submit(ObjectShop.place, {"price": 1})
    call, _ = spans.get_finished_spans()
    assert (call.name, call.parent) == ("submit place", request.context)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [TracedObjects, TracedTables])
async def test_a_method_does_not_join_the_trace_of_the_start(kind: Any, spans: InMemorySpanExporter) -> None:
    with span("start") as start:
        async with shops(kind) as [(replica, client)]:
            with trace.use_span(trace.INVALID_SPAN):
                for caller in (replica, client):
                    await caller.submit(kind.write)
                    await caller.query(kind.read)
                    await anext(caller.watch(kind.read))
    inside = [each for each in spans.get_finished_spans() if each.name.startswith("in ")]
    assert len(inside) >= 6
    assert start.context.trace_id not in {each.context.trace_id for each in inside}


def test_the_public_functions_suffice_to_find_a_provider(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(trace, "_TRACER_PROVIDER")
    monkeypatch.setattr(trace, "get_tracer_provider", trace.ProxyTracerProvider)
    assert not tracing.is_on()
    monkeypatch.setattr(trace, "get_tracer_provider", TracerProvider)
    assert tracing.is_on()


@pytest.mark.processes
def test_a_program_without_tracing_does_not_import_it(port: int) -> None:
    program = f"""if True:
        import sys
        from oarlock.batteries import Dict
        from oarlock.sync import Replica
        peers = {{"a": "http://127.0.0.1:{port}"}}
        with Replica(Dict[str, int](), name="a", data_dir=None, initial_cluster=peers) as replica:
            replica.within({PATIENCE}).submit(Dict.set, "oar", 1)
        sys.exit("opentelemetry" in sys.modules)
    """
    assert subprocess.run([sys.executable, "-c", program], timeout=PATIENCE).returncode == 0
