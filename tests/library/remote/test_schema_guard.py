"""What a client says about a member whose class has other parameters."""

from __future__ import annotations

import pytest

import oarlock
from oarlock.library.remote.interface import Interface
from oarlock.library.remote.schema_guard import SchemaGuard
from oarlock.machine.values.calls import encode_call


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
