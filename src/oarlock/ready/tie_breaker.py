"""`TieBreaker`: runs the member of `oarlock replica tie-breaker`."""

import asyncio
import logging
from typing import Any, cast

from oarlock.host.advice import TIE_BREAKER, worded_for
from oarlock.library.member.local import LocalAccess
from oarlock.library.replica import Replica
from oarlock.node.process import run_process, supervise
from oarlock.ready.member import instantiate, load_machine
from oarlock.runtime.runtime import Runtime

_log = logging.getLogger("oarlock.library")


@worded_for(TIE_BREAKER)
def run(machine: str | None, log_level: str, **arguments: Any) -> int:
    """Run a tie-breaker until it stops: see `run_process`. The other arguments are those of `Replica`."""
    state = None if machine is None else instantiate(load_machine(machine))
    member = TieBreaker(Replica(state, tie_breaker=True, **arguments))
    rejoin = f"delete {arguments['data_dir']}, and start it with --join, --peer-url and --add-self"
    return run_process(supervise(member, arguments["name"], rejoin, _log), log_level)


class TieBreaker:
    """A `Replica` as a `Supervised` member. After a failure, the process exits, as a program would."""

    def __init__(self, member: Replica[Any]) -> None:
        self._member = member
        self._closing: asyncio.Task[None] | None = None
        self._has_started = False

    @property
    def replica(self) -> Runtime:
        return cast(LocalAccess, self._member._access).started()

    async def start(self) -> None:
        await self._member.start()
        self._has_started = True
        _log.info("%s runs as a tie-breaker", self._member.name)

    async def recover(self, error: BaseException) -> bool:
        _log.error("this member cannot continue: %s", error)
        return False

    def stop(self) -> None:
        if not self._has_started:
            self._closing = asyncio.create_task(self.close())  # This makes `start` raise `Stopped`.

    async def close(self) -> None:
        await self._member.close()
