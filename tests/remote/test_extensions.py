"""The extensions are enabled only through the log, and then keep release 0.1 out."""

from __future__ import annotations

import os
import signal
from functools import partial
from typing import Any

import msgspec
import pytest

import oarlock
from oarlock.batteries import Dict, Queue
from oarlock.library.remote.messages import StatusUpdate
from oarlock.library.shared.access import SharedLink
from oarlock.node.rules import LossCause
from oarlock.node.suspect_data import SuspectData, clear_suspicion, store_suspicion
from oarlock.server.processes import HOST
from oarlock.storage import DataDir, RealFiles
from oarlock.wire.handshake import Hello, HelloAccepted, HelloRejected
from tests.polling import PATIENCE, eventually
from tests.remote.office import Members, Office
from tests.shared_member import has_ended, member_in


class Cache(Office):
    @oarlock.command
    def use(self, what: str) -> None:
        if what == "ttl":
            self.settings.set("k", 1, ttl=3600)
        elif what == "delay":
            self.jobs.put("x", delay=3600)
        elif what == "attempts":
            self.jobs.get(60, 1)
        else:
            self.jobs.bury(1)


async def test_a_command_of_the_application_does_not_enable_the_extensions(members: Members) -> None:
    replica = await members.start("a", Cache, serve=None, auto_upgrade=False)
    for what in ("ttl", "delay", "attempts", "bury"):
        with pytest.raises(oarlock.CommandFailed, match=r"call `upgrade\(\)`"):
            await replica.submit(Cache.use, what)
    assert not replica._adapter.extensions.enabled
    assert (replica.machine.settings.size(), replica.machine.jobs.size()) == (0, 0)
    await replica.upgrade()
    await replica.submit(Cache.use, "ttl")
    assert await replica.query(Cache.total) == 1


async def test_enabling_immediately_changes_the_data_format_and_rejects_old_peers(members: Members) -> None:
    path, files = members.directory / "a", RealFiles()

    def observed() -> tuple[int, type, type]:
        runtime, identity = members.running["a"]._access.running(), DataDir.identity(path)
        handshaker = runtime._transport.handshaker
        answer = handshaker.answer(Hello(1, 1, runtime.cluster_id, 7, runtime.node_id, incarnation=1))
        return identity.format_version, type(answer), type(handshaker.guard.review(7, HelloAccepted(1)))

    replica = await members.start(serve=None)
    await replica.part(replica.machine.settings).submit(Dict.set, "plain", 1)
    assert observed()[::2] == (1, HelloAccepted)
    await replica.part(replica.machine.settings).submit(Dict.set, "k", 1, 3600)
    assert observed() == (3, HelloRejected, HelloRejected)
    await members.stop("a")
    store_suspicion(files, path, SuspectData("a wrong volume", cause=LossCause.STALE))
    clear_suspicion(files, path)
    assert DataDir.identity(path).format_version == 3
    await members.start(serve=None)
    assert observed() == (3, HelloRejected, HelloRejected)


@pytest.mark.processes
async def test_no_extension_is_sent_to_a_shared_member_of_0_1(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    on_notice, directory = SharedLink._on_notice, members.directory / "own"

    def without_version(link: SharedLink, channel: Any, notice: Any) -> None:
        old = msgspec.structs.replace(notice, version=0) if isinstance(notice, StatusUpdate) else notice
        on_notice(link, channel, old)

    monkeypatch.setattr(SharedLink, "_on_notice", without_version)
    peers, office = {"a": f"http://{HOST}:{members.ports.take()}"}, Office()
    options: dict[str, Any] = {"shared": True, "request_timeout": PATIENCE}
    try:
        async with oarlock.Replica(
            office, name="a", data_dir=directory, initial_cluster=peers, **options
        ) as replica:
            settings, session = replica.part(office.settings), await replica.session()
            for call in (
                partial(settings.submit, Dict.set, "k", 1, 3600.0),
                partial(session.part(office.jobs).submit, Queue.put, "x", delay=1),
                replica.lock("door").__aenter__,
            ):
                with pytest.raises(oarlock.WrongVersion, match="runs the shared member"):
                    await call()
            await settings.submit(Dict.set, "plain", 1)
            assert await settings.query(Dict.copy) == {"plain": 1}
    finally:
        if process := member_in(directory):
            os.kill(process, signal.SIGTERM)
            await eventually(partial(has_ended, directory))
