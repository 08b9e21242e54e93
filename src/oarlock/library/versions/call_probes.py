"""`CallProbes`: asks members with other code whether they can decode a call, before it is proposed.

A schema describes names and types, but not validators or constraints, which are code. So while a deployment
is in progress, a call whose arguments are validated costs one more round trip.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import count
from zlib import crc32

import msgspec

from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import decode_call
from oarlock.raft import NodeId
from oarlock.runtime.peer_messages import send, subscribe
from oarlock.runtime.runtime import Runtime

_ROUND_SECONDS = 0.5
"""How long a silent member delays a call, and the interval at which it is asked again."""
_OBJECTION_CHARACTERS_MAX = 500


class Probe(msgspec.Struct, frozen=True, tag="probe"):
    """An out-of-band request to decode a call."""

    key: tuple[int, int]
    """A serial number and the call's checksum, which tells it from a probe of an earlier process."""
    call: bytes


class ProbeResult(msgspec.Struct, frozen=True, tag="probed"):
    """The response to a `Probe`."""

    key: tuple[int, int]
    objection: str


class CallProbes:
    """Sends and answers the probes of one member."""

    def __init__(self, runtime: Runtime, machine: MachineAdapter) -> None:
        self._runtime, self._machine = runtime, machine
        self._serials = count()
        self._pending: dict[tuple[int, int], tuple[dict[NodeId, str], asyncio.Event]] = {}
        subscribe(runtime, Probe | ProbeResult, self._receive)

    async def ask(
        self, call: bytes, members: Sequence[NodeId], suffice: Callable[[dict[NodeId, str]], bool]
    ) -> dict[NodeId, str]:
        """Return the members' objections ("" for none), once they suffice and the others have had a round."""
        key, answers, news = (next(self._serials), crc32(call)), dict[NodeId, str](), asyncio.Event()
        self._pending[key] = answers, news
        try:
            while True:
                send(self._runtime, Probe(key, call), [each for each in members if each not in answers])
                with suppress(TimeoutError):
                    async with asyncio.timeout(_ROUND_SECONDS):
                        while not suffice(answers) or any(
                            each not in answers and self._runtime.is_connected(each) for each in members
                        ):
                            await news.wait()
                            news.clear()
                if suffice(answers):
                    return answers
        finally:
            del self._pending[key]

    def _receive(self, sender: NodeId, message: Probe | ProbeResult) -> None:
        if isinstance(message, Probe):
            send(self._runtime, ProbeResult(message.key, self._objection(message.call)), [sender])
        elif message.key in self._pending:
            answers, news = self._pending[message.key]
            answers[sender] = message.objection
            news.set()

    def _objection(self, data: bytes) -> str:
        try:
            call = decode_call(data)
            self._machine.commands.find(call.name).spec.arguments_of(call)
        except Exception as error:  # model validators can raise anything
            return str(error)[:_OBJECTION_CHARACTERS_MAX] or type(error).__name__
        return ""
