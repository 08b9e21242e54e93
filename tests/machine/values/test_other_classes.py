"""The arguments and results of a caller whose class differs from the member's."""

from typing import Any

import pytest

from oarlock import StateMachine, command, query
from oarlock.errors import IncompatibleCode
from oarlock.library.long_polls import digest
from oarlock.library.remote.interface import Interface
from oarlock.library.remote.schema_guard import SchemaGuard
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.sessions import checksum_of
from oarlock.machine.values.calls import decode_call, encode_call, encode_query, spec_of
from tests.machine.evolution.test_placement import LIMA, OSLO, PLAIN, typed_dict, zones
from tests.machine.evolution.test_translation import state
from tests.machine.snapshots.test_derived import enabled
from tests.machine.snapshots.test_snapshot import apply


def guard_of(machine: Any) -> SchemaGuard:
    interface = Interface(machine)
    return SchemaGuard(interface.checksum, interface.describe)


def register(hint: Any) -> Any:
    class Register(StateMachine, retired={"note": 1}):
        value: hint | None = None

        @command
        def put(self, value: hint) -> None:
            self.value = value

        @query
        def get(self) -> hint:
            return self.value

    return Register


OLD, NEW = register(typed_dict(["note", "start", "end"])), register(typed_dict(["start", "end"]))
SPAN = {"note": LIMA, "start": OSLO, "end": PLAIN}


@pytest.mark.parametrize("span", [SPAN, {"undeclared": 1} | SPAN])
def test_the_details_of_a_logged_argument_go_by_name(span: dict[str, Any]) -> None:
    adapter = enabled(NEW())
    adapter.extensions.enable(3)
    apply(adapter, encode_call(OLD.put, (span,), {}))
    assert zones(adapter.machine.value, "start", "end") == ["Europe/Oslo", "UTC"]


def test_level_2_applies_such_an_entry_as_before() -> None:
    adapter, call = enabled(NEW()), encode_call(OLD.put, (SPAN,), {})
    apply(adapter, call)
    assert zones(adapter.machine.value, "start", "end") == ["America/Lima", "Europe/Oslo"]


def test_the_details_of_a_result_go_by_name() -> None:
    encoded = spec_of(OLD.get).results.encode_for(1, SPAN)
    assert zones(spec_of(NEW.get).results.decode(encoded), "start", "end") == ["Europe/Oslo", "UTC"]


FIRST, SECOND = state("NEW DONE"), state("DONE NEW")
CLIENT, MEMBER = register(FIRST), register(SECOND)


def test_a_translated_call_is_still_known_as_a_retry() -> None:
    guard, member = guard_of(CLIENT()), enabled(MEMBER())
    call = encode_call(CLIENT.put, (FIRST.DONE,), {})
    entry = member.commands.admit(guard.translate_call(call, member.schema, writes=True), 1)
    apply(member, entry)
    assert member.machine.value is SECOND.DONE
    assert decode_call(entry).original == checksum_of(decode_call(call))


def test_a_client_waits_for_a_change_of_the_result_that_the_member_has_sent() -> None:
    guard, member = guard_of(CLIENT()), MachineAdapter(MEMBER()).schema
    call, sent = encode_query(CLIENT(), CLIENT.get, (), {}), spec_of(MEMBER.get).results.encode(SECOND.DONE)
    own = spec_of(CLIENT.get).results.encode(FIRST.DONE)
    assert guard.translate_digest(call, digest(own), member) not in (digest(own), digest(sent))
    assert guard.translate_result(call, sent, member) == own
    assert guard.translate_digest(call, digest(own), member) == digest(sent)


def test_a_member_refuses_to_misread_an_entry_once_it_knows_the_writer_s_types() -> None:
    call, theirs = encode_call(CLIENT.put, (FIRST.DONE,), {}), MachineAdapter(CLIENT()).schema.parameters
    apply(member := enabled(MEMBER()), call)
    member.commands.other_versions.learn(member.schema.parameters, theirs)
    with pytest.raises(IncompatibleCode, match="DONE would be read as NEW"):
        apply(member, call)


def test_a_client_warns_once_of_a_field_that_it_drops(caplog: pytest.LogCaptureFixture) -> None:
    guard, member = guard_of(NEW()), MachineAdapter(OLD()).schema
    for _ in range(2):
        guard.translate_result(
            encode_query(NEW(), NEW.get, (), {}), spec_of(OLD.get).results.encode(SPAN), member
        )
    [warning] = caplog.messages
    assert "'note', which this client's class Span lacks" in warning
