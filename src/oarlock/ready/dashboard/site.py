"""`DashboardSite`: serves the page and its data, on loopback and below a secret path.

`LocalSite` rejects the requests of other sites. The secret also keeps out the other users of this machine,
who could otherwise act with the operator's file.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import msgspec

from oarlock.decoders import json_decoder
from oarlock.errors import DECODE_ERRORS, OarlockError, UsageError
from oarlock.library.named.state.job_queue import JobState
from oarlock.library.remote.client import Cluster
from oarlock.ready.dashboard.actions import Action, perform
from oarlock.ready.dashboard.members import Members
from oarlock.ready.dashboard.reader import Reader
from oarlock.ready.dashboard.views import dead_view, jobs_view, structures_view
from oarlock.rpc.http2.exchange import Exchange, Handler
from oarlock.web.files import files_of_page
from oarlock.web.site import LocalSite, file_handler, is_json_post, say

_REQUESTS_MAX = 32
"""Limit on the requests that wait for the cluster."""


class _JobsQuery(msgspec.Struct):
    queue: str
    state: JobState
    count: int


class DashboardSite(LocalSite):
    """The web server of the dashboard.

    Args:
        cluster: The client that carries out actions, or None for a page without any.
    """

    def __init__(self, port: int, members: Members, reader: Reader, cluster: Cluster | None) -> None:
        self._reader, self._cluster = reader, cluster
        self._secret = f"/{secrets.token_urlsafe(16)}/"
        self._invitation = ""
        self._requests: set[asyncio.Task[None]] = set()
        files = files_of_page(Path(__file__).with_name("page"))
        pages: dict[str, Handler] = {
            **{name: file_handler(name, content) for name, content in files.items()},
            "": file_handler("index.html", files["index.html"]),
            "live": members.pages["/live"],
            "ticket": members.pages["/ticket"],
            "structures": self._structures,
            "jobs": lambda exchange: self._respond_later(exchange, self._jobs),
            "dead": lambda exchange: self._respond_later(exchange, self._dead),
            "act": self._act,
        }
        super().__init__(port, {self._secret + name: handler for name, handler in pages.items()})

    @property
    def address(self) -> str:
        """The address to open, with the secret."""
        return self.url + self._secret[1:]

    def invite(self) -> str:
        """Return an address that leads to the page once, for a command line, which every user can read."""
        self._invitation = f"/{secrets.token_urlsafe(16)}/"
        return self.url + self._invitation[1:]

    async def close(self) -> None:
        await super().close()
        for task in self._requests:
            task.cancel()

    def _answer(self, exchange: Exchange) -> None:
        beginning = exchange.target[: len(self._secret)].encode(errors="replace")
        if secrets.compare_digest(beginning, self._secret.encode()):
            super()._answer(exchange)
        elif self._invitation and secrets.compare_digest(beginning, self._invitation.encode()):
            self._invitation = ""
            exchange.respond(303, [("location", self._secret), ("cache-control", "no-store")], b"")
        else:
            advice = "open the whole address that `oarlock replica dashboard` printed at its latest start"
            say(exchange, 403, advice)

    def _structures(self, exchange: Exchange) -> None:
        asked = _parameters(exchange)
        view = structures_view(self._reader, asked.get("filter", ""), asked.get("queue", ""))
        _respond(exchange, {**view, "readOnly": self._cluster is None})

    async def _jobs(self, exchange: Exchange) -> dict[str, Any]:
        asked = msgspec.convert(_parameters(exchange), _JobsQuery, strict=False)
        return await jobs_view(self._reader, asked.queue, asked.state, max(asked.count, 1))

    async def _dead(self, exchange: Exchange) -> dict[str, Any]:
        return await dead_view(self._reader, _parameters(exchange).get("queue", ""))

    def _act(self, exchange: Exchange) -> None:
        async def act(exchange: Exchange) -> dict[str, Any]:
            if self._cluster is None:
                raise UsageError("this dashboard was started with --read-only")
            done = await perform(self._cluster, json_decoder(Action).decode(exchange.body))  # type: ignore[arg-type]
            self._reader.hurry()
            return {"done": done}

        if is_json_post(exchange):
            self._respond_later(exchange, act)

    def _respond_later(
        self, exchange: Exchange, work: Callable[[Exchange], Awaitable[dict[str, Any]]]
    ) -> None:
        """Respond with a result, or with the cluster's refusal as ``problem``."""

        async def respond() -> None:
            try:
                _respond(exchange, await work(exchange))
            except OarlockError as error:
                _respond(exchange, {"problem": str(error)})
            except DECODE_ERRORS as error:
                say(exchange, 400, str(error))

        if len(self._requests) >= _REQUESTS_MAX:
            say(exchange, 503, "too many requests are waiting for the cluster")
            return
        self._requests.add(task := asyncio.create_task(respond()))
        task.add_done_callback(self._requests.discard)


def _parameters(exchange: Exchange) -> dict[str, str]:
    return dict(parse_qsl(exchange.target.partition("?")[2]))


def _respond(exchange: Exchange, data: dict[str, Any]) -> None:
    exchange.respond(200, [("content-type", "application/json")], msgspec.json.encode(data))


async def listen(ports: list[int], create: Callable[[int], DashboardSite]) -> DashboardSite:
    """Start a site on the first free one of some ports."""
    site = create(ports[0])
    try:
        await site.start()
    except OSError as error:
        if ports[1:]:
            return await listen(ports[1:], create)
        raise UsageError(
            f"port {ports[0]} cannot be used: {error.strerror}; choose another with --port"
        ) from None
    return site
