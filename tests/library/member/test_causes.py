"""Every member keeps the exception of a session's command, whatever that refers to."""

from dataclasses import dataclass, field
from decimal import Decimal

import pytest

import oarlock
from oarlock.library.member.causes import decode_cause, encode_cause


@dataclass(eq=False)
class User:
    friends: list["User"] = field(default_factory=list)
    shown = 0

    def __repr__(self) -> str:
        User.shown += 1  # The generated text of a dense graph takes exponential time.
        return "a user"


class Refused(Exception):
    def __init__(self) -> None:
        super().__init__("refused")
        self.fee, self.user = Decimal("1.50"), User()
        self.user.friends.append(self.user)


class Network(oarlock.StateMachine):
    @oarlock.command
    def befriend(self) -> None:
        raise Refused


async def test_a_failed_command_computes_no_text_for_a_value_that_is_too_large(tmp_path, monkeypatch):
    monkeypatch.setattr(User, "shown", 0)
    peers = "a=http://127.0.0.1:0"
    async with (
        oarlock.Replica(Network(), name="a", data_dir=tmp_path, initial_cluster=peers) as replica,
        await replica.session() as session,
    ):
        with pytest.raises(oarlock.CommandFailed, match="refused"):
            await session.submit(Network.befriend)
    assert User.shown == 0


@pytest.mark.parametrize(("is_brief", "user"), [(True, "<User>"), (False, "a user")])
def test_the_other_values_stay_exact(is_brief, user):
    cause = decode_cause(encode_cause(Refused(), is_brief))
    assert (cause.args, cause.fee, cause.user) == (("refused",), Decimal("1.50"), user)
