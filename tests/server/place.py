"""Servers that run in the test's process, each with its own ports and directory."""

from pathlib import Path

from oarlock.client import Client
from oarlock.server.processes import HOST, PortReservation
from oarlock.server.server import Server
from oarlock.server.settings import Settings, load_settings
from tests.polling import PATIENCE, eventually, until_started


class Place:
    """Ports and directories for members, and the servers that run there."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._ports = PortReservation()
        self._running: list[Server] = []

    def settings(self, name: str, *flags: str) -> Settings:
        return load_settings(
            [
                *("--name", name, "--data-dir", str(self._path / name)),
                *("--listen-client-urls", f"http://{HOST}:{self._ports.take()}"),
                *("--listen-peer-urls", f"http://{HOST}:{self._ports.take()}"),
                *("--heartbeat-interval", "20", "--election-timeout", "100", "--unsafe-no-fsync"),
                *flags,
            ],
            {},
        )

    async def start(self, settings: Settings, *, can_finish: bool = True) -> Server:
        """Start a server, and wait until its cluster has finished starting, unless a test prevents that."""
        server = Server(settings)
        await server.start()
        self._running.append(server)
        if can_finish:
            await until_started(each.node for each in self._running if each.cluster_id == server.cluster_id)
        return server

    async def stop(self, *servers: Server) -> None:
        for server in servers or tuple(self._running):
            self._running.remove(server)
            await server.close()

    def close(self) -> None:
        self._ports.close()


def client_of(server: Server) -> Client:
    return Client(f"{HOST}:{server.settings.listen_client[0].port}", timeout=PATIENCE)


async def until_voter(client: Client, name: str) -> None:
    async def votes() -> bool:
        return any(m.name == name and not m.is_learner for m in (await client.members()).members)

    await eventually(votes)
