"""The JSON codec, compared with the protobuf library's, and with malformed input."""

import json
import subprocess
import sys
from typing import Any

import pytest
from google.protobuf import json_format
from google.protobuf.message import Message
from hypothesis import given
from hypothesis import strategies as st

from oarlock.rpc.etcd_pb import rpc_pb2
from oarlock.rpc.grpc import RpcError
from oarlock.server.api.gateway.json_messages import encode, fill, values

KINDS = [rpc_pb2.TxnRequest, rpc_pb2.WatchResponse, rpc_pb2.HashKVResponse, rpc_pb2.AuthRoleGetResponse]


@st.composite
def messages(draw: st.DrawFn) -> Message:
    """Any valid message, built from random fields."""
    kind = draw(st.sampled_from(KINDS))
    message: Message = kind()
    _draw_fields(draw, message, 3)
    return message


def _draw_fields(draw: st.DrawFn, message: Message, depth: int) -> None:
    for field in message.DESCRIPTOR.fields:
        if not draw(st.booleans()):
            continue
        if field.message_type is not None:
            if depth:
                into = getattr(message, field.name)
                sub = into.add() if field.is_repeated else into
                sub.SetInParent()
                _draw_fields(draw, sub, depth - 1)
            continue
        value: Any
        if field.enum_type is not None:
            value = draw(st.sampled_from([value.number for value in field.enum_type.values]))
        else:
            value = draw(
                {
                    field.TYPE_BOOL: st.booleans(),
                    field.TYPE_BYTES: st.binary(max_size=5),
                    field.TYPE_STRING: st.text(max_size=5),
                    field.TYPE_INT32: st.integers(-(1 << 31), (1 << 31) - 1),
                    field.TYPE_UINT32: st.integers(0, (1 << 32) - 1),
                    field.TYPE_INT64: st.integers(-(1 << 63), (1 << 63) - 1),
                    field.TYPE_UINT64: st.integers(0, (1 << 64) - 1),
                }[field.type]
            )
        if field.is_repeated:
            getattr(message, field.name).append(value)
        else:
            setattr(message, field.name, value)


@pytest.mark.slow
@given(messages())
def test_json_equals_that_of_the_protobuf_library_and_can_be_read_back(message: Message) -> None:
    data = encode(message)
    assert json.loads(data) == json_format.MessageToDict(message, preserving_proto_field_name=True)
    for text in (data, json_format.MessageToJson(message).encode()):  # the second uses camelCase
        again = type(message)()
        fill(again, next(values(text)))
        assert again == message


def read(text: str) -> rpc_pb2.RangeRequest:
    request = rpc_pb2.RangeRequest()
    for value in values(text.encode()):
        fill(request, value)
    return request


def test_numbers_may_be_strings_and_enums_may_be_numbers() -> None:
    assert read('{"limit":"3","revision":4}') == rpc_pb2.RangeRequest(limit=3, revision=4)
    assert read('{"sort_order":"DESCEND"}') == read('{"sortOrder":2}') == rpc_pb2.RangeRequest(sort_order=2)
    assert read('{"unknown":[{}],"key":null}') == rpc_pb2.RangeRequest()


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("Zm9v\nYmFy\n", b"foobar"),
        ("Zm9v\r\nYmE=\r\n", b"fooba"),
        (" Z m\t9v ", b"foo"),
        ("_-8=", b"\xff\xef"),
        ("_-8", b"\xff\xef"),
        ("Zg", b"f"),
    ],
)
def test_base64_may_be_wrapped_unpadded_and_url_safe(text: str, value: bytes) -> None:
    assert read(json.dumps({"key": text})).key == read(f'{{"key":"{text}"}}').key == value


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_body_may_begin_with_a_byte_order_mark(encoding: str) -> None:
    (value,) = values('{"key":"Zm9v"}'.encode(encoding))
    assert value == {"key": "Zm9v"}


def test_a_field_given_in_both_spellings_counts_once() -> None:
    """Reading both would add a second value to a repeated field."""
    request = rpc_pb2.LeaseGrantResponse()
    fill(request, {"header": {"raftTerm": "2", "raft_term": "1"}})
    assert request.header.raft_term == 2
    txn = rpc_pb2.RequestOp()
    fill(txn, {"requestPut": {"key": "Zm9v"}, "request_put": {"key": "YmFy", "value": "YmFy"}})
    assert txn == rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"foo"))


def test_a_lone_surrogate_is_replaced() -> None:
    request = rpc_pb2.AuthUserAddRequest()
    fill(request, next(values(b'{"name":"\\ud83d x \\ud83d\\ude00"}')))
    assert request.name == "\ufffd x \U0001f600"


def test_strings_are_safe_inside_html() -> None:
    assert encode(rpc_pb2.AuthUserListResponse(users=["<é&>"])) == (
        '{"users":["\\u003cé\\u0026\\u003e"]}'.encode()
    )


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        # The size of the stack decides how deep the parser gets.
        ("[" * 50_000, ("exceeded max depth", "unexpected EOF")),
        ('{"a":[' + "[]," * 60_000 + "[]]}", "too many values"),
        ("null " * 20_000, "too many values"),
        ('{"limit":' + "9" * 100_000 + "}", "json: cannot unmarshal number 999"),
        ('{"limit":1e400}', "json: cannot unmarshal number 1e400 into Go value of type int64"),
        ('{"limit":"-"}', "invalid character '-' looking for beginning of value"),
        ('{"key":"' + "é" * 4 + '"}', "illegal base64 data at input byte 0"),
        ('{"key":"abc', "unexpected EOF"),
    ],
)
def test_errors_for_hostile_input_stay_short(text: str, complaint: str | tuple[str, ...]) -> None:
    with pytest.raises(RpcError) as refused:
        read(text)
    assert refused.value.message.startswith(complaint)
    assert len(refused.value.message) < 300


@pytest.mark.processes
@pytest.mark.skipif(sys.platform != "linux", reason="needs RLIMIT_DATA")
def test_a_response_that_does_not_fit_into_the_memory_does_not_crash_the_process() -> None:
    program = """
import resource
from oarlock.server.api.gateway.json_messages import encode_plain
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
resource.setrlimit(resource.RLIMIT_DATA, (256 << 20, resource.RLIM_INFINITY))
encode_plain([bytes(1 << 20)] * 640)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert (done.returncode, done.stderr.split()[-1:]) == (1, ["MemoryError"])
