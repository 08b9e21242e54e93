"""`oarlock replica call` stores no value that clients cannot read."""

import base64
import json

import msgspec
import pytest

from oarlock import StateMachine, command, query
from oarlock.cli import run
from oarlock.machine.values.calls import Call, encode_decoded

GARBAGE = '"c2FsZQ=="'


@pytest.fixture
def call(oarlock_member, capsys):
    def call(*words, code=0):
        result = run(["replica", "call", "--timeout", "60", *words])
        output = "".join(capsys.readouterr())
        assert result == code, output
        return output

    return call


def step(name, *arguments):
    encoded = encode_decoded(Call(name, [msgspec.Raw(msgspec.msgpack.encode(each)) for each in arguments]))
    return json.dumps([[base64.b64encode(encoded).decode()]])


@pytest.mark.slow
def test_a_text_is_not_taken_for_a_stored_value(oarlock_member, call):
    cluster = oarlock_member.client
    texts = cluster.dict("texts", str)
    texts.set("banner", "hello")
    stored = call("dict_get", "texts", "banner").strip()
    for words in (
        ["dict_set", "texts", "banner", "sale"],
        ["dict_set", "texts", "banner", "no base64"],
        ["dict_set", "name=texts", "key=banner", "value=sale"],
        ["dict_set_keeping_ttl", "texts", "banner", GARBAGE],
        ["dict_setdefault", "texts", "other", GARBAGE],
        ["dict_add", "texts", "other", GARBAGE],
        ["dict_replace", "texts", "banner", stored, GARBAGE],
        ["dict_replace_keeping_ttl", "texts", "banner", stored, GARBAGE],
        ["dict_update", "texts", f'{{"good": {stored}, "bad": {GARBAGE}}}'],
        ["transaction", step("dict_set", "texts", "banner", b"sale")],
        ["queue_put", "mail", GARBAGE],
        ["queue_add", "mail", GARBAGE],
        ["queue_add_all", "mail", f"[{GARBAGE}]", "[null]"],
        ["channel_broadcast", "news", GARBAGE],
    ):
        assert "`oarlock replica set" in call(*words, code=2), words
    assert texts.copy() == {"banner": "hello"}
    assert [each.name for each in cluster.structures()] == ["texts"]


def test_a_stored_value_can_still_be_copied(oarlock_member, call):
    cluster = oarlock_member.client
    texts = cluster.dict("texts", str)
    texts.set("banner", "hello")
    stored = call("dict_get", "texts", "banner").strip()
    call("dict_set", "texts", "copy", stored)
    call("queue_put", "mail", stored)
    assert call("dict_replace", "texts", "banner", GARBAGE, stored) == "false\n"
    assert call("dict_replace", "texts", "banner", stored, "null") == "true\n"
    assert call("dict_pop", "texts", "missing", GARBAGE).strip() == GARBAGE
    assert texts.copy() == {"copy": "hello"}
    with cluster.queue("mail", str).take() as job:
        assert job.item == "hello"


class Blobs(StateMachine):
    def __init__(self) -> None:
        self.value = b""

    def snapshot(self) -> bytes:
        return self.value

    def restore(self, state: bytes) -> None:
        self.value = state

    @command
    def dict_set(self, name: str, key: str, value: bytes) -> None:
        self.value = value

    @query
    def read(self) -> bytes:
        return self.value


@pytest.mark.parametrize("oarlock_machine", [Blobs])
def test_a_method_of_another_class_takes_any_bytes(oarlock_member, call):
    call("dict_set", "texts", "banner", GARBAGE)
    assert oarlock_member.client.query(Blobs.read) == b"sale"
