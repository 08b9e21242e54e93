"""`oarlock demo --lab`: a page that shows the demo's members, with buttons to kill, pause and start them."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from oarlock.cli.tools.lab import open_lab
from oarlock.errors import OarlockError
from oarlock.lab.site import live_pages
from oarlock.rpc.http2.exchange import Exchange
from oarlock.server.processes import MemberProcess, ProcessCluster
from oarlock.web.live import Live
from oarlock.web.site import is_json_post, say

_ACTS = {
    "kill": MemberProcess.kill,
    "pause": MemberProcess.freeze,
    "continue": MemberProcess.thaw,
    "start": MemberProcess.start,
}
_POSSIBLE = {"running": ("kill", "pause"), "paused": ("kill", "continue"), "stopped": ("start",)}
"""The actions that are available in each process state."""


@asynccontextmanager
async def show(cluster: ProcessCluster, browser: bool) -> AsyncIterator[str]:
    """Serve a web page that shows the members of this cluster, and yield its URL."""
    buttons = Buttons(cluster)
    live = Live(cluster.endpoints, processes=buttons.processes)
    async with live, open_lab(0, browser, {**live_pages(live), "/process": buttons.press}) as address:
        yield address


class _Action(msgspec.Struct):
    name: str
    act: str


class Buttons:
    """Handles the buttons that kill, pause and start members. Only this demo's processes are affected."""

    def __init__(self, cluster: ProcessCluster) -> None:
        self._members = {member.name: member for member in cluster.members}

    def processes(self) -> list[dict[str, Any]]:
        """Return each process with its state and available actions."""
        states = {name: _state(member) for name, member in self._members.items()}
        return [{"name": name, "state": state, "acts": _POSSIBLE[state]} for name, state in states.items()]

    def press(self, exchange: Exchange) -> None:
        """Handle a POST of ``{"name": "m1", "act": "kill"}``."""
        if not is_json_post(exchange):
            return
        try:
            action = msgspec.json.decode(exchange.body, type=_Action)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            return say(exchange, 400, f"invalid request: {error}")
        member = self._members.get(action.name)
        if member is None or action.act not in _POSSIBLE[_state(member)]:
            return say(exchange, 409, "there is no such process, or it is in another state")
        try:
            _ACTS[action.act](member)
        except (OarlockError, OSError) as error:
            return say(exchange, 500, str(error))
        say(exchange, 200, "done")


def _state(member: MemberProcess) -> str:
    if not member.running:
        return "stopped"
    return "paused" if member.stopped else "running"
