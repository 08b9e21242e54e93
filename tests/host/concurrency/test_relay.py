"""`run_inline` runs a coroutine in a thread without an event loop."""

from oarlock.host.concurrency.background import background_loop
from oarlock.host.concurrency.relay import relay, run_inline
from oarlock.sync.background import wait


def test_an_inline_coroutine_catches_the_error_of_a_relayed_call_and_continues() -> None:
    async def fail() -> str:
        raise LookupError("first")

    async def succeed() -> str:
        return "second"

    async def both() -> object:
        try:
            return await relay(background_loop(), fail)
        except LookupError as error:
            return str(error), await relay(background_loop(), succeed)

    assert run_inline(both, lambda function: wait(function, "relay")) == ("first", "second")
