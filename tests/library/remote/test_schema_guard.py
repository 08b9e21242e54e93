"""What a client says about a member whose class has other parameters."""

from __future__ import annotations

import pytest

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
