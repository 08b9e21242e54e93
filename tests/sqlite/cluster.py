"""Running members for the tests."""

from contextlib import AsyncExitStack, closing
from pathlib import Path
from typing import Any

import oarlock
from oarlock.server.processes import HOST, PortReservation
from tests.polling import PATIENCE, until_started


class Cluster:
    """Starts members in this process."""

    def __init__(self, directory: Path, stack: AsyncExitStack) -> None:
        self._directory, self._stack = directory, stack
        ports = stack.enter_context(closing(PortReservation()))
        self.urls = {name: f"http://{HOST}:{ports.take()}" for name in (*"abcde", "clients")}

    async def start(self, cls: Any, name: str = "a", members: str = "a", **options: Any) -> Any:
        peers = {each: self.urls[each] for each in members}
        options = {"data_dir": self._directory / name, "request_timeout": PATIENCE} | options
        replica = oarlock.Replica(cls(), name=name, initial_cluster=peers, **options)
        return await self._stack.enter_async_context(replica)

    async def start_three(self, cls: Any, **options: Any) -> list[Any]:
        replicas = [await self.start(cls, name, "abc", **options) for name in "abc"]
        await until_started(replicas)
        return replicas


async def close_without_snapshot(replica: Any) -> None:
    replica._access.running().set_snapshot_at_close(False)
    await replica.close()
