"""A simulated client's session: each command is executed once, even if it is sent to several members.

This module implements the client side of a session (dissertation 6.3). `ClientSession` follows the same rules
as `oarlock.library.session.Session`, but can use any member, and can send one command to two members
concurrently.
"""

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec

from oarlock.machine.built_in.sessions import encode_close, encode_keep_alive, encode_open
from oarlock.machine.values.calls import encode_call
from oarlock.sim.workloads.workload import Client, RequestFailed

_PAUSE = 0.02
_TWICE = 0.1
"""Fraction of attempts that are sent to two members concurrently."""


class Submit(msgspec.Struct, frozen=True):
    """A simulated client's request to a member to propose a command."""

    data: bytes


class ConflictingResults(Exception):
    """A client got two different results for one command, which its session must execute only once."""


class ClientSession:
    """The session of one simulated client, in which each command is executed once.

    Args:
        timeout: the idle time in seconds after which the session expires.

    Attributes:
        ended: the reason why the session has ended, or "" while the session is usable.
    """

    def __init__(self, client: Client, timeout: float) -> None:
        self._client = client
        self.timeout = timeout
        self.id = 0
        self.ended = ""
        self._next_serial = 1
        self._outstanding: dict[int, None] = {}

    async def open(self) -> bool:
        """Try to open a session.

        If the response is lost, the session that was opened is never used, and eventually expires.
        """
        try:
            self.id = await self._client.ask(Submit(encode_open(int(self.timeout * 1000))))
        except RequestFailed:
            await asyncio.sleep(_PAUSE)
        return self.id != 0

    async def close(self) -> None:
        """Close the session. If the close request fails, the session is left to expire."""
        self.ended = "it was closed"
        await self._management(encode_close(self.id))

    async def keep_alive(self) -> None:
        """Keep the session from expiring."""
        await self._management(encode_keep_alive(self.id))

    async def submit(self, command: Callable[..., Any], arguments: tuple[Any, ...], timeout: float) -> Any:
        """Execute a command exactly once, retrying as needed.

        Args:
            timeout: seconds after which the client stops retrying.

        Raises:
            RequestFailed: no attempt succeeded. If the exception's `unknown` attribute is set, the command
                may have been executed once. If `unknown` is false, the command was not executed.
            ConflictingResults: the command got two responses with different results.
        """
        serial = self._next_serial
        self._next_serial += 1
        self._outstanding[serial] = None
        deadline = self._client.now + timeout
        maybe_executed = False
        try:
            while True:
                lowest = next(iter(self._outstanding))
                data = encode_call(command, arguments, {}, session=self.id, serial=serial, lowest=lowest)
                try:
                    return await self._try(Submit(data))
                except RequestFailed as error:
                    maybe_executed |= error.unknown
                    if error.kind == "SessionExpired":
                        self.ended = str(error)
                    if self.ended or self._client.now >= deadline:
                        raise RequestFailed(str(error), unknown=maybe_executed, kind=error.kind) from None
                await asyncio.sleep(_PAUSE)
        finally:
            del self._outstanding[serial]

    async def _try(self, request: Submit) -> Any:
        """Send the request to one member, or to two at the same time; raises `RequestFailed`."""
        client = self._client
        if client.random.random() >= _TWICE:
            return await client.ask(request)
        targets = client.random.sample(list(client.cluster.members), 2)
        answers = await asyncio.gather(
            *(client.ask(request, target=target) for target in targets), return_exceptions=True
        )
        results = [answer for answer in answers if not isinstance(answer, BaseException)]
        errors = [answer for answer in answers if isinstance(answer, RequestFailed)]
        if len(results) + len(errors) < len(answers):
            raise next(
                a for a in answers if isinstance(a, BaseException) and not isinstance(a, RequestFailed)
            )
        if not results:
            first = next((error for error in errors if error.kind == "SessionExpired"), errors[0])
            raise RequestFailed(str(first), unknown=any(error.unknown for error in errors), kind=first.kind)
        if len(results) == 2 and results[0] != results[1]:
            raise ConflictingResults(f"{results[0]!r} at {targets[0]} and {results[1]!r} at {targets[1]}")
        return results[0]

    async def _management(self, data: bytes) -> None:
        try:
            await self._client.ask(Submit(data))
        except RequestFailed as error:
            if error.kind == "SessionExpired":
                self.ended = str(error)
