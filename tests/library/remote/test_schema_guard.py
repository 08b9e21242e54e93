"""What a client says about a member whose class has other parameters."""

import pytest
from msgspec.structs import replace

import oarlock
from oarlock.library.remote import schema_guard
from oarlock.library.remote.interface import Interface
from oarlock.library.remote.schema_guard import SchemaGuard
from oarlock.machine.values.calls import decode_call, encode_call


def test_an_argument_with_another_name_on_the_member_is_reported_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    class Old(oarlock.StateMachine):
        @oarlock.command
        def pay(self, cents: int, discount: int = 0) -> None: ...

    class New(oarlock.StateMachine):
        @oarlock.command
        def pay(self, cents: int, tip: int = 0) -> None: ...

    own, member = Interface(Old()), Interface(New()).describe()
    guard = SchemaGuard(own.checksum, own.describe)
    for arguments, warnings in [((100,), 0), ((100, 30), 1), ((100, 30), 1)]:
        call = encode_call(Old.pay, arguments, {}, Old())
        assert guard.translate_call(call, member, writes=True) == call
        assert caplog.text.count("'discount' of pay as 'tip'") == warnings


def test_another_version_only_refuses_a_renamed_parameter_that_is_passed(
    caplog: pytest.LogCaptureFixture,
) -> None:
    class Old(oarlock.StateMachine):
        @oarlock.command
        def refill(self, litres: int = 0) -> None: ...

    class New(oarlock.StateMachine):
        @oarlock.command
        def refill(self, ml: int = 0) -> None: ...

    own, member = Interface(Old()), Interface(New()).describe()
    guard = SchemaGuard(own.checksum, own.describe, 2, is_member=True)
    without, call = (encode_call(Old.refill, each, {}, Old()) for each in ((), (2,)))
    for version in (1, 3):
        assert guard.translate_call(without, replace(member, version=version), writes=True) == without
        with pytest.raises(oarlock.WrongVersion, match="'litres' as 'ml'") as caught:
            guard.translate_call(call, replace(member, version=version), writes=True)
        assert caught.value.is_outdated == (version == 3)
    assert guard.translate_call(call, replace(member, version=2), writes=True) == call
    assert "Complete the deployment" in caplog.text
    assert "client" not in caplog.text


@pytest.mark.parametrize("exception", [KeyError, ValueError])
def test_the_exception_of_a_signal_handler_does_not_let_a_call_pass_unchecked(
    exception: type[Exception], monkeypatch: pytest.MonkeyPatch
) -> None:
    class Till(oarlock.StateMachine):
        @oarlock.command
        def pay(self, cents: int) -> None: ...

    def interrupted_once(data: bytes) -> object:
        if pending:
            raise pending.pop()
        return decode_call(data)

    own, pending = Interface(Till()), [exception("from a handler")]
    guard = SchemaGuard(own.checksum, own.describe)
    monkeypatch.setattr(schema_guard, "decode_call", interrupted_once)
    with pytest.raises(exception, match="from a handler"):
        guard.translate_call(encode_call(Till.pay, (1,), {}, Till()), own.describe(), writes=True)
    for left_to_the_member in (b"\xc1", b"\x92\xa6refund\x90"):
        assert guard.translate_call(left_to_the_member, own.describe(), writes=True) == left_to_the_member
