"""The way into the engine: three members replicate a journal of bytes, on real disks and sockets.

    python tests/node/bytes_cluster.py DIRECTORY PORT PORT PORT

A program gives the engine a `Machine`, and an `Application` that opens it. A `Node` connects these to a log,
snapshots and a transport, and returns the `Runtime` that drives the Raft core. `main` then shows a command,
an election and a snapshot. Its comments name the functions at which to go on reading.
"""

import asyncio
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random

import msgspec

from oarlock.machine.ports import Command, Machine
from oarlock.node.node import Node
from oarlock.node.ports import Application, Bootstrap, Environment, NodeSettings, OnRoundTrip
from oarlock.raft import Config, Configuration, Member
from oarlock.runtime.abilities import Abilities
from oarlock.runtime.runtime import Runtime
from oarlock.runtime.settings import MemberAttributes, RuntimeLimits, SnapshotPolicy
from oarlock.storage import DataDir
from oarlock.transport import TcpTransport, parse_peer_url

CLUSTER_ID = 7
PATIENCE = 60.0


class FrozenJournal:
    """A `Capture`: the journal at one log index. A worker thread writes it while commands continue."""

    def __init__(self, lines: tuple[bytes, ...]) -> None:
        self._lines = lines

    def chunks(self) -> Iterator[bytes]:
        yield msgspec.msgpack.encode(self._lines)

    def close(self) -> None:
        pass


class Journal:
    """A `Machine`. Each command is a line to append, and its result is the number of that line."""

    can_snapshot = True

    def __init__(self) -> None:
        self.lines: list[bytes] = []
        self.applied_index = 0
        self.has_loaded_snapshot = False

    def apply(self, commands: Sequence[Command], applied_index: int) -> list[int]:
        first = len(self.lines) + 1
        self.lines += [command.data for command in commands]
        self.applied_index = applied_index
        return list(range(first, len(self.lines) + 1))

    def capture(self) -> FrozenJournal:
        return FrozenJournal(tuple(self.lines))

    def prepare(self, chunks: Iterable[bytes]) -> list[bytes]:
        return msgspec.msgpack.decode(b"".join(chunks), type=list[bytes])

    def install(self, prepared: list[bytes], applied_index: int) -> None:
        self.lines, self.applied_index, self.has_loaded_snapshot = prepared, applied_index, True

    def close(self) -> None:
        pass


class JournalMember(Application):
    """One member. Its journal is in memory, so each start rebuilds that from the snapshot and the log."""

    journal: Journal
    runtime: Runtime

    def __init__(self, own: Member, members: tuple[Member, ...], directory: Path) -> None:
        self._address = parse_peer_url(own.peer_urls[0])
        voters = tuple(each.id for each in members)
        self._settings = NodeSettings(
            name=own.name,
            peer_urls=own.peer_urls,
            data_dir=directory / own.name,
            bootstrap=Bootstrap(CLUSTER_ID, own.id, Configuration(voters=voters, members=members)),
            config=Config(id=own.id),
            own=MemberAttributes(),
            # With so few entries in memory, a member that has missed some needs a snapshot.
            policy=SnapshotPolicy(trailing_entries=1),
            limits=RuntimeLimits(request_timeout=PATIENCE),
        )

    async def start(self) -> None:
        self._node = Node(self._settings, self, Environment(make_transport=self._make_transport))
        self.runtime = await self._node.start()

    async def close(self) -> None:
        await self._node.close()

    async def _make_transport(
        self, cluster_id: int, member_id: int, on_round_trip: OnRoundTrip
    ) -> TcpTransport:
        listen = [(self._address.host, self._address.port)]
        return TcpTransport(
            cluster_id, member_id, listen=listen, random=Random(), on_round_trip=on_round_trip
        )

    def open(self, directory: DataDir | None, parts: AsyncExitStack) -> Machine:
        self.journal = Journal()
        return self.journal

    def abilities(self, machine: Machine) -> Abilities:
        return Abilities.of_plain(machine)


async def main(directory: Path, ports: Sequence[int]) -> None:
    initial = tuple(Member(n, f"m{n}", (f"http://127.0.0.1:{port}",)) for n, port in enumerate(ports, 1))
    members = [JournalMember(own, initial, directory) for own in initial]
    await asyncio.gather(*(each.start() for each in members))

    # A command. `Runtime.propose` queues it, `ReadyLoop._run` passes it to the core, `ReadyLoop._process`
    # stores and sends its entry, and `Applier._apply` gives it to the journal once it is committed.
    print("line", await members[0].runtime.submit(b"first"))

    # An election. Closing the runtime first stops the leader without a handover. On the others,
    # `ReadyLoop._run` then calls `Raft.timeout`, and the votes arrive in `ReadyLoop.receive`.
    await members[0].runtime.until(lambda: members[0].runtime.leader_id != 0)
    absent = members[members[0].runtime.leader_id - 1]
    first, second = (each for each in members if each is not absent)
    term = absent.runtime.term
    await absent.runtime.close()
    await absent.close()
    await first.runtime.until(lambda: first.runtime.term > term and first.runtime.leader_id != 0)
    print("a new leader")

    # A snapshot. `SnapshotWriter` writes it. The leader offers one to the member that returns, whose
    # `SnapshotFetcher` downloads it, and whose `Applier._install` loads it.
    log_end = absent.runtime.raft.log.last_index
    while any(each.runtime.raft.log.base_index <= log_end for each in (first, second)):
        await first.runtime.submit(b"more")
    await first.runtime.write_snapshot()
    await absent.start()
    for each in members:
        await each.runtime.barrier()  # The journal now has every line that was committed before this call.
    print("a snapshot" if absent.journal.has_loaded_snapshot else "no snapshot")
    print("equal" if absent.journal.lines == first.journal.lines == second.journal.lines else "different")

    for each in members:
        await each.close()


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), [int(port) for port in sys.argv[2:]]))
