"""Members are upgraded from the previous release one by one, under load, and go back to it.

The environment variable `ROUNDS` repeats this, with more data. Then some members are killed, not stopped.
"""

import asyncio
import json
import os
import random
import sys
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager
from itertools import pairwise
from pathlib import Path

import pytest

from oarlock.client import Client
from oarlock.linearizability import REGISTER, Operation, check
from oarlock.server.processes import HOST, MemberProcess, PortReservation, ProcessCluster
from oarlock.transport.handshake import TOO_OLD
from tests.integration import replicated_registers
from tests.integration.conftest import UNSYNCED
from tests.integration.traffic import status_of
from tests.integration.upgrade_load import Load
from tests.older_release import FORMER_RELEASES, RELEASE_0_3, environment_of
from tests.polling import PATIENCE, comes_true, eventually

ROUNDS = int(os.environ.get("ROUNDS", "0"))
"""Number of long rounds; 0: a single short one."""
pytestmark = [pytest.mark.processes, pytest.mark.timeout(300 * (ROUNDS + 1))]

TODAY: Mapping[str, str] = {}
SNAPSHOTS = ("--snapshot-count", "10")
MISSED = 10
"""Number of writes that a member misses, so that it needs a snapshot."""


async def restarts(
    members: Sequence[MemberProcess], *releases: Mapping[str, str]
) -> AsyncIterator[MemberProcess]:
    """Stop one member after the other, and yield it, to be started with each of these releases in turn."""
    chance = random.Random(ROUNDS)
    for number in range(ROUNDS or 1):
        for environment in releases:
            for member in chance.sample(members, len(members)):
                if number % 2 and chance.random() < 0.5:
                    member.kill()
                else:
                    assert await asyncio.to_thread(member.terminate) == 0, member.log_tail()
                member.environment = environment
                yield member


async def test_a_cluster_is_upgraded_under_load_and_goes_back(
    older: Mapping[str, str], tmp_path: Path
) -> None:
    environments = dict.fromkeys(("m1", "m2", "m3"), older)
    value_bytes, attempts = (4000, 5) if ROUNDS else (100, 2)
    async with ProcessCluster(tmp_path, flags=(*UNSYNCED, *SNAPSHOTS), environments=environments) as cluster:
        before = [await status_of(member) for member in cluster.members]
        load = Load(cluster.endpoints, value_bytes=value_bytes, attempts=attempts)
        async with load.running():
            await load.progress(2)
            async for member in restarts(cluster.members, TODAY, older):
                await load.progress(MISSED)
                member.start()
                await member.wait_ready(page="/readyz")
                await load.progress(2)  # the next member stops under full load
        await load.check()
        print(load.summary)
        for member, earlier in zip(cluster.members, before, strict=True):
            status = await status_of(member)
            assert (status["id"], status["conflicts"], status["quarantined"]) == (earlier["id"], [], [])


@pytest.mark.sampled(2)
@pytest.mark.peers
@pytest.mark.parametrize("release", FORMER_RELEASES)
async def test_stopped_members_of_a_former_release_start_with_their_data(
    release: str, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    environments = dict.fromkeys(("m1", "m2"), environment_of(release, tmp_path_factory))
    flags, values = (*UNSYNCED, *SNAPSHOTS), {f"key{each}": b"%d" % each for each in range(25)}
    async with ProcessCluster(tmp_path, size=2, flags=flags, environments=environments) as cluster:
        ids = [(await status_of(member))["id"] for member in cluster.members]

        async def share_a_history() -> None:
            statuses = [await status_of(member) for member in cluster.members]
            assert [status["id"] for status in statuses] == ids
            assert statuses[0]["history"]["id"] == statuses[1]["history"]["id"] != ""

        async with Client(cluster.endpoints, timeout=PATIENCE) as client:
            for key, value in values.items():
                await client.put(key, value)
        await asyncio.to_thread(cluster.members[0].terminate)
        cluster.members[1].kill()
        for member in cluster.members:
            member.environment = TODAY
            member.start()
        await cluster.wait_ready()
        await comes_true(share_a_history)
        for member in cluster.members:
            async with Client(member.endpoint, timeout=PATIENCE) as client:
                assert {key: (await client.get(key)).kvs[0].value for key in values} == values


@pytest.mark.peers
async def test_a_peer_that_is_too_old_is_rejected_and_both_say_why(
    tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    environments = dict.fromkeys(("m1", "m2"), environment_of(RELEASE_0_3, tmp_path_factory))
    async with ProcessCluster(tmp_path, size=2, flags=UNSYNCED, environments=environments) as cluster:
        upgraded = cluster.members[0]
        await asyncio.to_thread(upgraded.terminate)
        upgraded.environment = TODAY
        upgraded.start()

        async def both_say_why() -> bool:
            return all(TOO_OLD in member.log_file.read_text() for member in cluster.members)

        await eventually(both_say_why)


class Program(MemberProcess):
    """A program with a `Replica`, which makes requests and records them."""

    def __init__(self, name: str, cluster: str, directory: Path) -> None:
        self.history = directory / f"{name}.jsonl"
        script = replicated_registers.__file__
        command = (sys.executable, script, name, str(directory / name), cluster, str(self.history))
        super().__init__(name, command, directory, 0, "")

    async def progress(self) -> None:
        """Wait until the program has received some more answers."""
        enough = len(self.lines()) + 2 * MISSED

        async def answered() -> bool:
            assert self.running, self.log_tail()
            return len(self.lines()) >= enough

        await eventually(answered)

    def lines(self) -> list[str]:
        return self.history.read_text().splitlines() if self.history.exists() else []

    def operations(self) -> Iterator[Operation]:
        """Yield all requests; those that a kill has interrupted have no answer."""
        for line, following in pairwise([*map(json.loads, self.lines()), {}]):
            if "op" in line:
                answer = following if "return" in following else {}
                yield Operation(
                    client=line["client"],
                    key=line["key"],
                    called=line["call"],
                    returned=answer.get("return"),
                    op=line["op"],
                    args=line["args"],
                    result=answer.get("result"),
                )


@asynccontextmanager
async def programs(directory: Path, environment: Mapping[str, str]) -> AsyncIterator[list[Program]]:
    ports = PortReservation()
    names = ("a", "b", "c")
    cluster = ",".join(f"{name}=http://{HOST}:{ports.take()}" for name in names)
    members = [Program(name, cluster, directory) for name in names]
    try:
        for member in members:
            member.environment = environment
            member.start()
        for member in members:
            await member.progress()
        yield members
    finally:
        for member in members:
            member.kill()
        ports.close()


async def test_programs_with_a_replica_are_upgraded_and_go_back(
    older: Mapping[str, str], tmp_path: Path
) -> None:
    async with programs(tmp_path, older) as members:
        async for member in restarts(members, TODAY, older):
            await members[members.index(member) - 1].progress()
            member.start()
            await member.progress()
        assert await asyncio.to_thread(members[0].terminate) == 0, members[0].log_tail()
    operations = [operation for member in members for operation in member.operations()]
    judged = check([each for each in operations if each.op in ("read", "write", "cas")], REGISTER)
    assert judged.passed, judged.explain()
    notes = [each for each in operations if each.op == "note" and each.returned is not None]
    reads = [each for each in operations if each.op == "notes" and each.returned is not None]
    assert notes
    assert reads
    for read in reads:
        assert len(set(read.result)) == len(read.result), "a note was added twice"
        for note in notes:
            if note.returned < read.called:
                assert read.result[note.result - 1] == note.args[0], "a note was lost"
