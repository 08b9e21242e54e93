"""What Oarlock assumes about CPython and its dependencies beyond their documentation.

Each test names the code that has to change when it fails. The file imports nothing else from `tests`, so that
it can run on an installed wheel, with the newest and with the lowest dependencies.
"""

import asyncio
import enum
import http.client
import inspect
import itertools
import re
import signal
import ssl
import threading
import tracemalloc
from collections import OrderedDict
from dataclasses import dataclass
from functools import lru_cache
from importlib import import_module
from pathlib import Path
from typing import Annotated, Any, ReadOnly, TypeAliasType

import attrs
import hpack
import msgspec
import pydantic
import pytest
from celery import Celery
from celery.backends.base import BaseKeyValueStoreBackend as Backend
from celery.beat import Scheduler
from kombu.transport.virtual.exchange import TopicExchange

from oarlock.host.concurrency.termination import is_shutdown
from oarlock.library.consistency import outside_state
from oarlock.library.named.client import unknown_fields
from oarlock.machine.analysis.contents import is_stateless
from oarlock.machine.analysis.uses import Uses, names_in
from oarlock.machine.encoding import bounded_encoding
from oarlock.machine.encoding.codec import Codec
from oarlock.machine.encoding.details import details_of, with_details
from oarlock.machine.encoding.graph import Comparison, attributes, is_resource, layout
from oarlock.machine.encoding.pydantic_models import encode_value, is_serialized
from oarlock.machine.encoding.type_tree import Kind, tree_of
from oarlock.machine.evolution.schema import Schema
from oarlock.machine.evolution.wrapped_defaults import is_wrapped, plain_default
from oarlock.machine.snapshots.copies import count_arguments
from oarlock.machine.values.constraints import constraints_test, has_validators
from oarlock.machine.values.gate import reason
from oarlock.rpc.http2.hpack import Decoder
from oarlock.rpc.http2.limits import Limits
from oarlock.tls import client_context, server_context
from oarlock.tls.authority import Authority
from oarlock.tls.error_messages import reason as tls_reason

# ---- msgspec


def test_the_encoder_stops_at_a_buffer_that_cannot_grow() -> None:
    """See `machine/encoding/bounded_encoding.py`."""
    assert bounded_encoding._CAN_BOUND
    value = [["x" * 1000] * 100] * 100
    tracemalloc.start()
    try:
        assert bounded_encoding.encode_within(value, 100_000) is None
        assert bounded_encoding.encode_within(value[0], 64 << 20) == encode_value(value[0])
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


def test_an_encoder_that_cannot_be_stopped_still_gives_exact_results(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounded_encoding, "_CAN_BOUND", False)
    assert bounded_encoding.encode_within("abc", 4) == b"\xa3abc"
    assert bounded_encoding.encode_within("abc", 3) is None


def test_the_classes_that_describe_types_keep_their_names() -> None:
    """Stored checksums depend on them: see `Schema.shape`."""
    hint = tuple[
        int, float, str, bytes, bool, None, list[Any], set[int], dict[str, int | None], tuple[int, ...]
    ]
    assert Schema(hint).shape == 3999975412


def test_an_error_of_the_decoder_ends_with_its_place() -> None:
    """Only messages depend on it: see `machine/encoding/reader.py` and `machine/values/gate.py`."""
    with pytest.raises(msgspec.ValidationError, match=r" - at `\$\[0\]`$") as caught:
        msgspec.msgpack.decode(b"\x91\xd6\xff\0\0\0\0", type=list[int])
    assert "got `datetime`" in reason(caught.value)


def test_a_struct_is_found_in_the_frame_of_its_failed_hook() -> None:
    """See `machine/encoding/records.py`."""

    class Offer(msgspec.Struct):
        days: int

        def __post_init__(self) -> None:
            raise ValueError("it has expired")

    assert Codec(Offer).rebuild(encode_value({"days": 3})).days == 3


def test_the_order_of_an_ordered_dictionary_survives_however_it_is_encoded() -> None:
    """See `Details.order`."""
    value = OrderedDict(a=1, b=2)
    value.move_to_end("a")
    decoded = msgspec.msgpack.decode(encode_value(value))
    assert list(with_details(decoded, details_of(value, decoded))) == ["b", "a"]


# ---- Pydantic and attrs


class Account(pydantic.BaseModel, extra="allow"):
    name: Annotated[str, pydantic.PlainSerializer(lambda text: text.upper())] = ""
    city: str = ""
    number: int = 0
    _secret: int = 0

    @pydantic.field_serializer("city")
    def _write_city(self, city: str) -> str:
        return city


def test_the_serializers_of_a_model_are_seen() -> None:
    """See `machine/encoding/pydantic_models.py`."""

    class Whole(pydantic.BaseModel):
        @pydantic.model_serializer
        def _write(self) -> str:
            return ""

    assert [is_serialized(Account, name) for name in ("name", "city", "number", "")] == [
        True,
        True,
        False,
        False,
    ]
    assert is_serialized(Whole, "")


def test_all_that_a_model_holds_is_seen_and_restored() -> None:
    """See `machine/encoding/graph.py` and `details.py`."""
    account = Account(number=1, more=2)
    account._secret = 3
    assert attributes(account) == {"name": "", "city": "", "number": 1, "more": 2, "_secret": 3}
    codec = Codec(Account)
    decoded = codec.decode(codec.encode(account))
    copy = with_details(decoded, details_of(account, decoded))
    assert not Comparison().differences(account, copy)
    assert copy.model_fields_set == {"number", "more"}


@pytest.mark.parametrize(
    ("hint", "expected"),
    [(int, False), (Annotated[int, pydantic.AfterValidator(abs)], True), (pydantic.FutureDate, True)],
)
def test_the_validators_of_a_model_are_seen(hint: Any, expected: bool) -> None:
    """They are recognized by the names of their classes: see `machine/values/constraints.py`."""
    assert has_validators(tree_of(pydantic.create_model("Order", item=(hint, ...)))) is expected


@pytest.mark.parametrize(
    ("hint", "wrong"),
    [
        (Annotated[int, pydantic.Field(ge=0)], -1),
        (Annotated[str, pydantic.Field(pattern="^a")], "b"),
        (Annotated[str, pydantic.StringConstraints(max_length=1)], "ab"),
    ],
)
def test_the_constraints_of_pydantic_are_seen(hint: Any, wrong: Any) -> None:
    """See `machine/values/constraints.py`."""
    test = constraints_test(tree_of(hint))
    assert test is not None
    with pytest.raises(ValueError, match="should"):
        test(wrong)


def test_a_dataclass_of_pydantic_keeps_its_field_as_the_default() -> None:
    """See `machine/evolution/wrapped_defaults.py`."""

    @pydantic.dataclasses.dataclass
    class Order:
        tags: list[str] = pydantic.Field(default_factory=list)

    default = Codec(Order).decode(encode_value({})).tags
    assert is_wrapped(default)
    assert plain_default(default) == []
    assert Schema(Order).types[0].local.wrapped == {"tags": encode_value([])}
    assert constraints_test(tree_of(Order)) is not None


def test_generic_and_root_models_are_recognized() -> None:
    """See `machine/encoding/tags.py` and `reader.py`."""
    numbers = pydantic.RootModel[list[int]]
    assert numbers.__pydantic_root_model__
    assert not Account.__pydantic_root_model__
    assert numbers.__pydantic_generic_metadata__["origin"] is pydantic.RootModel


def test_the_fields_of_an_attrs_class_are_seen() -> None:
    """See `machine/encoding/records.py`."""

    @attrs.define
    class Order:
        number: int = attrs.field(validator=attrs.validators.ge(0))
        tags: list[str] = attrs.Factory(list)

    record = tree_of(Order).record
    assert [(each.name, each.required) for each in record.fields] == [("number", True), ("tags", False)]
    assert record.build({"number": 1}, verbatim=False) == Order(1)
    assert record.has_code


# ---- Bytecode

TABLE: dict[str, int] = {}


def commands(self: Any, other: Any) -> Any:
    global TABLE
    self.total, TABLE = self.total + 1, {}
    del self.gone
    self.items.append(other)
    if self.owner is other or self.optional is None:
        return getattr(self, "by_name")  # noqa: B009
    return len(self.prices) + self.prices.get(other, 0), self.shared


def test_the_bytecode_shows_what_a_function_changes() -> None:
    """See `machine/analysis/uses.py`."""
    uses = Uses([commands])  # type: ignore[list-item]
    assert (uses.assigned, uses.assigned_globals) == ({"total", "gone"}, {"TABLE"})
    assert "owner" in uses.identical
    assert "optional" not in uses.identical
    assert uses.calls("items", "append")
    assert not uses.only_reads("items", [])
    assert not uses.only_reads("shared", [])
    assert uses.only_reads("prices", {"a": 1})
    assert "by_name" in names_in(commands.__code__)


def test_the_bytecode_shows_what_a_function_does_with_a_result() -> None:
    """See `machine/analysis/uses.py`."""

    def price(self: Any, key: str) -> Any:
        self.bus.publish(key)
        self.outbox[key][0].send(key)
        if key:
            return self.table.get(key)
        self.sold += sum(self.rates[1:]) + sum(self.fees.get(each) for each in key)
        return self.memo.get(key) or 0

    uses = Uses([price])  # type: ignore[list-item]
    assert not any(map(uses.consults, ["bus", "outbox"]))
    assert all(map(uses.consults, ["table", "fees", "memo"]))
    assert uses.only_reads("rates", [1, 2])
    assert not uses.only_reads("rates", [[1], [2]])


def test_the_bytecode_shows_what_a_hook_assigns() -> None:
    """See `machine/encoding/records.py`."""

    @dataclass
    class Order:
        def __post_init__(self) -> None:
            self.total = 0

    assert set(tree_of(Order).record.computed) == {"total"}


# ---- Objects of CPython


def test_the_garbage_collector_reveals_cached_results() -> None:
    """See `library/consistency/outside_state.py`."""
    assert outside_state._sees_cached_results()
    assert type(lru_cache(abs)) is outside_state._CACHED_FUNCTION


@pytest.mark.parametrize("has_counts", [True, False])
def test_reference_counts_forget_only_unused_values(
    has_counts: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """See `library/named/client/unknown_fields.py`."""
    if not has_counts:
        monkeypatch.setattr(unknown_fields, "_references", lambda entry: 1)
    values, held = unknown_fields.PartialValues(), [{"number": number} for number in range(2)]
    loss = unknown_fields.Loss(frozenset(), frozenset(), dict, (), b"")
    values.add(held[0], loss)
    values.add(held[1], loss)
    del held[1]
    values._sweep()
    assert values.loss_of(held[0]) is loss
    assert len(values._losses) == (1 if has_counts else 2)


def test_the_text_of_a_counter_reveals_its_position() -> None:
    """See `machine/snapshots/copies.py`."""
    counter = itertools.count(5, 2)
    next(counter)
    assert (count_arguments(counter), count_arguments(itertools.count())) == ((7, 2), (0,))


def test_locks_and_frozen_dataclasses_are_recognized() -> None:
    """See `machine/analysis/contents.py` and `machine/encoding/graph.py`."""
    for lock in (threading.Lock(), threading.RLock()):
        assert is_resource(type(lock))
        assert is_stateless(lock)
    assert [layout(dataclass(frozen=each)(type("A", (), {}))).mutable for each in (True, False)] == [
        False,
        True,
    ]


def test_qualifiers_aliases_and_open_enums_are_recognized() -> None:
    """See `machine/encoding/type_tree.py` and `machine/evolution/schema.py`."""

    class Open(enum.Enum):
        A = "a"

        @classmethod
        def _missing_(cls, value: object) -> Any:
            return cls.A

    assert (
        tree_of(ReadOnly[list[int]]).kind is tree_of(TypeAliasType("Numbers", list[int])).kind is Kind.ITEMS
    )
    assert [Schema(each).types[0].kind for each in (Open, enum.Enum("Closed", {"A": "a"}))] == ["any", "enum"]


def test_a_traceback_shows_a_signal_handler_that_has_replaced_itself() -> None:
    """See `host/concurrency/termination.py`."""

    def handler(number: int, frame: object) -> None:
        signal.signal(number, before)
        raise SystemExit

    before = signal.signal(signal.SIGTERM, handler)
    with pytest.raises(SystemExit) as caught:
        signal.raise_signal(signal.SIGTERM)
    assert is_shutdown(caught.value)


# ---- asyncio, http and ssl


def test_asyncio_tells_whether_a_loop_is_running_and_an_exception_was_retrieved() -> None:
    """See `host/concurrency/loop_affinity.py` and `sim/engine/loop.py`."""

    async def fail() -> None:
        raise ValueError

    async def main() -> None:
        assert asyncio._get_running_loop() is loop
        await asyncio.wait([task := asyncio.create_task(fail())])
        assert task._log_traceback
        task.exception()
        assert not task._log_traceback

    assert asyncio._get_running_loop() is None
    loop = asyncio.new_event_loop()
    try:
        loop.run_until_complete(main())
        asyncio.events._set_running_loop(loop)
        assert asyncio.get_running_loop() is loop
    finally:
        asyncio.events._set_running_loop(None)
        loop.close()


def test_an_http_connection_can_be_given_another_way_to_connect() -> None:
    """Otherwise, it tries one address at a time: see `monitoring/status_pages.py`."""

    def connect(*arguments: object) -> None:
        raise LookupError

    connection = http.client.HTTPConnection("127.0.0.1")
    assert hasattr(connection, "_create_connection")
    connection._create_connection = connect
    with pytest.raises(LookupError):
        connection.connect()


def test_a_tls_connection_reveals_the_chain_of_its_peer(tmp_path: Path) -> None:
    """See `tls/revocation.py`."""
    authority = Authority(tmp_path)
    revoked = authority.issue("client")
    files = msgspec.structs.replace(authority.issue("server"), crl_file=str(authority.revoke(revoked)))
    context, there, back = server_context(files), ssl.MemoryBIO(), ssl.MemoryBIO()
    server = context.wrap_bio(there, back, server_side=True)
    client = client_context(revoked).wrap_bio(back, there, server_hostname="localhost")
    for side in (client, server):
        with pytest.raises(ssl.SSLWantReadError):
            side.do_handshake()
    client.do_handshake()
    server.do_handshake()
    assert context.objection(server) == "its certificate was revoked"


def test_openssl_keeps_the_names_of_its_errors() -> None:
    """Only messages depend on them: see `tls/error_messages.py`."""
    answer = ssl.MemoryBIO()
    answer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(answer, ssl.MemoryBIO(), server_hostname="a")
    with pytest.raises(ssl.SSLError) as caught:
        client.do_handshake()
    assert tls_reason(caught.value) == "it does not speak TLS"


# ---- hpack


def test_the_table_of_hpack_serves_our_decoder() -> None:
    """See `rpc/http2/hpack.py`."""
    encoder, decoder = hpack.Encoder(), Decoder(Limits())
    for number in [0, 0, *range(40), 39, 0]:  # The table fills up, so the first entries are evicted.
        fields = [(b":method", b"POST"), (b"name", b"%d" % number * 100)]
        assert decoder.decode(encoder.encode(fields)).fields == fields


# ---- Celery, Django and the rest


def test_celery_calls_the_private_methods_that_we_override() -> None:
    """See `celery/backend.py` and `celery/beat.py`."""
    assert "self._store_result" in inspect.getsource(Backend.store_result)
    assert "self._add_global_keyprefix(" in inspect.getsource(Backend.__init__)
    assert "self._ensure_connected(" in inspect.getsource(Scheduler)
    meta = inspect.signature(Backend._get_result_meta).parameters
    assert {"result", "state", "traceback", "request"} <= meta.keys()


def test_a_result_of_celery_caches_what_a_backend_gives_it() -> None:
    """See `celery/backend.py`."""
    with Celery(set_as_current=False) as app:
        result, meta = app.AsyncResult("a"), {"status": "SUCCESS", "result": 1}
        assert not result._cache
        result._maybe_set_cache(meta)
        assert result._cache == meta
        assert result.result == 1


def test_kombu_turns_a_topic_into_a_pattern() -> None:
    """See `celery/publishing.py`."""
    pattern = re.compile(TopicExchange(None).key_to_pattern("stock.*.sold"))
    assert pattern.match("stock.a.sold")
    assert not pattern.match("stock.a.bought")


@pytest.mark.parametrize(
    "name",
    [
        "_socket:socket",
        "click.types:IntParamType",
        "django.core.cache:close_caches",
        "django.db:close_old_connections",
        "django.utils.module_loading:autodiscover_modules",
        "kombu.transport:TRANSPORT_ALIASES",
        "kombu.utils.compat:detect_environment",
        "prometheus_client.exposition:choose_encoder",
    ],
)
def test_an_undocumented_name_can_be_imported(name: str) -> None:
    module, _, attribute = name.partition(":")
    assert hasattr(import_module(module), attribute)
