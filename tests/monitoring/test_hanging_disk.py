"""The probes of a server, a `Replica` and a ready member whose disk hangs, without any request."""

import asyncio
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, closing
from pathlib import Path

import pytest

import oarlock
from oarlock.batteries import Counter
from oarlock.library.named.state.structures import Structures
from oarlock.node import disk_probe
from oarlock.ready.member import ReadyMember
from oarlock.runtime import status
from oarlock.server.processes import HOST, PortReservation, http_get, http_status
from oarlock.storage.files import RealFile, UnsyncedFile
from tests.polling import comes_true, until_started
from tests.server.place import Place


@pytest.fixture
def responds(monkeypatch: pytest.MonkeyPatch) -> Iterator[threading.Event]:
    """Synced writes hang while this event is cleared."""
    event = threading.Event()
    event.set()

    def write_through(file: RealFile, data: bytes, offset: int) -> None:
        event.wait()
        file.pwrite(data, offset)

    for kind in (RealFile, UnsyncedFile):
        monkeypatch.setattr(kind, "write_through", write_through)
    monkeypatch.setattr(disk_probe, "PROBE_SECONDS", 0.05)
    monkeypatch.setattr(status, "HANG_SECONDS", 0.1)
    yield event
    event.set()


@pytest.fixture(params=["server", "replica", "ready member"])
async def port(
    request: pytest.FixtureRequest, tmp_path: Path, responds: threading.Event
) -> AsyncIterator[int]:
    """The monitoring port of an idle member that is alone in its cluster."""
    async with AsyncExitStack() as stack:
        ports = stack.enter_context(closing(PortReservation()))
        port = ports.take()
        arguments = {
            "name": "a",
            "data_dir": tmp_path / "a",
            "initial_cluster": f"a=http://{HOST}:{ports.take()}",
            "monitor": port,
            "election_timeout": 0.2,
            "heartbeat_interval": 0.02,
        }
        if request.param == "server":
            place = stack.enter_context(closing(Place(tmp_path)))
            stack.push_async_callback(place.stop)
            await place.start(place.settings("a", "--listen-metrics-urls", f"http://{HOST}:{port}"))
        elif request.param == "replica":
            await until_started(
                [await stack.enter_async_context(oarlock.Replica(Counter[str](), **arguments))]
            )
        else:
            member = ReadyMember(Structures, arguments | {"serve": f"http://{HOST}:{ports.take()}"})
            await member.start()
            stack.push_async_callback(member.close)
            await until_started([member.replica])
        stack.callback(responds.set)
        yield port


async def test_an_idle_member_is_not_ready_while_its_disk_hangs(port: int, responds: threading.Event) -> None:
    async def shows(code: int, text: bytes) -> None:
        for page in ("/readyz?verbose", "/health"):
            found, body = await http_get(port, page)
            assert found == code
            assert text in body

    await comes_true(lambda: shows(200, b""))
    responds.clear()
    await comes_true(lambda: shows(503, b"this member's disk hangs: no write has finished for"))
    alive = ("/livez", "/health?serializable=true", "/readyz?exclude=disk")
    assert await asyncio.gather(*(http_status(port, page) for page in alive)) == [200] * 3
    responds.set()
    await comes_true(lambda: shows(200, b""))
