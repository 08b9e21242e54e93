"""`LedgerMembers`: the members' side of the `statements` workload."""

import asyncio
import hashlib
import os
import tempfile
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Literal, cast
from unittest.mock import patch

import msgspec

from oarlock.errors import CommandFailed, IncompatibleCode, UsageError
from oarlock.library.builds.identity import default_build
from oarlock.library.sequencing import database, sequencer
from oarlock.library.versions import features
from oarlock.machine import Command, Machine, StateMachine
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.backends.entries import (
    EXECUTED_PREFIX,
    FRAGMENT_PREFIX,
    Subject,
    decode_executed,
    decode_fragment,
)
from oarlock.machine.execution.on_leader.executor import Batch
from oarlock.machine.levels import LEVEL, Since
from oarlock.machine.values.calls import decode_call
from oarlock.machine.versions import NewerVersion
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.member import SimMember
from oarlock.sim.engine.world import World
from oarlock.sim.workloads.builds.members import BuildMember, BuildMembers
from oarlock.sim.workloads.library_member import running_host
from oarlock.sim.workloads.statements.audit import UNDONE, Row, number_of, payments_in
from oarlock.sim.workloads.statements.ledgers import LEDGERS, PLAIN_SCHEMA, Ledger, dice, units_per_euro
from oarlock.sim.workloads.statements.turns import VirtualSequencer, VirtualThread
from oarlock.sqlite import recording, volatile
from oarlock.sqlite.backend import SqliteBackend
from oarlock.sqlite.working_copy import DATABASE

type Builds = Literal["automatic", "named", "none"]

READ, UPGRADE = "read", "upgrade"
"""The requests besides `Submit`."""
_FRAGMENT_BYTES = 400
"""Most payments fit into one entry of this size."""


class LedgerMember(BuildMember):
    """A member whose results, rows, sessions and locks are compared with the others' after each entry."""

    def __init__(self, machine: StateMachine, build: str, workload: LedgerMembers) -> None:
        super().__init__(machine, build, workload)
        self.is_comparable = True
        self.thread = VirtualThread(asyncio.get_running_loop().time, partial(workload.ran, self))
        self._backend, self._counts = cast(SqliteBackend, self.adapter.backend), workload.statement_counts
        self.keeper = self._backend.keeper

    def prepare_close(self) -> None:
        """Prepare to stop like a real member, which writes a last snapshot.

        The components would skip that snapshot, because a simulated member has no data directory.
        """
        if self.runtime is not None:
            self.runtime.set_snapshot_at_close(True)
            self.components.safeguards.snapshots.prepare_close()

    def digest(self) -> bytes | None:
        adapter, store = self.adapter, self._backend.store
        if store.existing is None:  # It is kept for the next process.
            return None
        if store.is_provisional or self.tracker.unreadable or self._backend._is_busy:
            return None
        rows = [store.copy.execute(f"select * from {each}", ()).fetchall() for each in ("payments", "lines")]
        state = rows, adapter.version, [*adapter.sessions.records()], adapter.extensions.encode()
        return hashlib.blake2b(msgspec.msgpack.encode(state), digest_size=16).digest()

    def rows(self) -> list[Row]:
        sql = "select position, payment, fee, total / ?, stamp from payments order by position"
        found = self._backend.store.copy.execute(sql, (units_per_euro(self.adapter.version),))
        return [Row(*each) for each in found]

    def prepare(self, chunks: Iterable[bytes]) -> Any:
        found = self.keeper.found
        file = found and (found.directory / DATABASE).stat()
        prepared = super().prepare(chunks)
        if file and not isinstance(prepared, IncompatibleCode):
            self._counts["starts with a kept copy"] += os.path.samestat(file, prepared.state[0].path.stat())
        return prepared

    def install(self, prepared: Any, applied_index: int) -> None:
        super().install(prepared, applied_index)
        self._counts["snapshots loaded between fragments"] += (
            self._backend.statement_log.fragments is not None
        )

    def close(self) -> None:
        self.thread.close()
        super().close()


class LedgerMembers(BuildMembers):
    """Runs the ledgers, and counts what happens to them.

    Args:
        builds: Which builds the members have. By default, the seed decides.
        begins_old: Whether each member runs the commands until a client ends that. Likewise.

    Attributes:
        logs_statements: Whether any member has applied the feature level at which commands may be random.
    """

    def __init__(self, *, builds: Builds | None = None, begins_old: bool | None = None) -> None:
        super().__init__(LEDGERS)
        self._wanted = builds, begins_old
        self.logs_statements = self._begins_old = self._is_automatic = False
        self.statement_counts = Counter[str]()
        self._payments_run: set[int] = set()

    @contextmanager
    def environment(self, world: World, directory: Path) -> Iterator[None]:
        """Give SQL the run's clock and random values, and let small transactions need several entries."""
        random, (builds, begins_old) = world.stream("statements"), self._wanted
        if builds is None:
            draw = random.random()
            builds = "automatic" if draw < 0.3 else "named" if draw < 0.5 else "none"
        self._begins_old = random.random() < 0.2 if begins_old is None else begins_old
        self.has_builds, self._is_automatic = builds != "none", builds == "automatic"
        self.statement_counts[f"runs with {builds} builds" if self.has_builds else "runs without builds"] += 1
        dice.seed(random.getrandbits(64))
        changes: list[tuple[object, str, object]] = [
            (volatile, "os", SimpleNamespace(urandom=random.randbytes)),
            (volatile, "time", SimpleNamespace(time=lambda: world.now)),
            (recording, "FRAGMENT_BYTES", _FRAGMENT_BYTES),
            (sequencer, "_FRAGMENTS_BYTES_MAX", random.choice((1, 1, 3)) * _FRAGMENT_BYTES),
            (database, "Sequencer", self._make_sequencer),
            (tempfile, "tempdir", str(directory)),
        ]
        self._releases = ["first", *random.sample([*LEDGERS][1:], random.choice((1, 2, 5)))]
        self.deployer.builds = self._releases
        if self._begins_old:
            changes += (features, "LEVEL", Since.BUILDS), (Ledger, "schema", PLAIN_SCHEMA)
            self.deployer.builds = ["first", "second"]  # The upgrades are random, so they have to wait.
        with ExitStack() as stack:
            for owner, name, value in changes:
                stack.enter_context(patch.object(owner, name, value))
            yield

    def _make_sequencer(self, *arguments: Any) -> VirtualSequencer:
        return VirtualSequencer(*arguments, thread=self.process_on(running_host()).thread)

    def make_machine(self, directory: Path) -> Machine:
        process = cast(LedgerMember, super().make_machine(directory))
        if directory.name == "kv":  # A member without a disk gets another one, which does not exist.
            process.adapter.backend.open(str(directory.parent), is_new=False)
        return process

    def member_started(self, member: SimMember) -> None:
        super().member_started(member)
        if not self.has_builds and NewerVersion not in member.expected:
            # Older code stops on a migrated snapshot, whether it has that at its start or fetches it later.
            # `refused` checks that the code is older.
            member.expected += (NewerVersion,)
        if member.runtime is not None and member.has_disk:
            member.at_close(self.process_on(member.name).prepare_close)

    def make_process(self, machine: StateMachine, build: str) -> BuildMember:
        return LedgerMember(machine, build, self)

    def name_of(self, build: str, adapter: MachineAdapter) -> str:
        return default_build(adapter) if self._is_automatic else super().name_of(build, adapter)

    def process_on(self, host: str) -> LedgerMember:
        return cast(LedgerMember, self.processes[host])

    def corrected(self, build: str) -> str:
        is_stalled = build == "fragile" and self.has_builds
        return "cents" if is_stalled or self.version > LEDGERS[build].VERSION else build

    async def handle(self, process: BuildMember, request: Any, timeout: float) -> Any:
        frontend = process.components.frontend
        if request == READ:
            return await process.call(Ledger.latest, (), timeout)
        if request == UPGRADE:
            await frontend.wait_for_leader(timeout)
            vars(features)["LEVEL"] = LEVEL  # From now on, the members try to convert the database.
            return await frontend.features.upgrade(timeout)
        call = decode_call(request.data)
        decode = frontend.reads.methods.decoder(call.name)
        try:
            if call.session:
                return decode(await frontend.send(call, request.data, timeout))
            return await frontend.submit(request.data, decode, timeout)
        except CommandFailed as error:
            return str(error)
        except UsageError as error:
            if call.name != Ledger.pay.__name__:
                raise AssertionError(f"{call.name} was rejected: {error}") from error
            return UNDONE

    # ---- Checks and counts

    def ran(self, process: LedgerMember, batch: Batch, is_slow: bool) -> None:
        """Note a batch that a leader has run, whether or not it will be logged."""
        self.statement_counts["slow batches"] += is_slow
        adapter = process.adapter
        for payment in map(number_of, payments_in(batch.commands)):
            self.statement_counts["reruns"] += payment in self._payments_run
            self._payments_run.add(payment)
            if self.has_builds and adapter.version != adapter.code_version:
                raise AssertionError(f"{process.build} has run on the tables of version {adapter.version}")

    def applied(self, process: BuildMember) -> None:
        self.version = max(self.version, process.adapter.version)
        if process.adapter.logs_statements and not self.logs_statements:
            self.logs_statements, self.deployer.builds = True, self._releases
            self.statement_counts["converted clusters"] += self._begins_old

    def upgrade_failed(self, error: IncompatibleCode) -> None:
        self.statement_counts["failed rehearsals"] += 1

    def halted(self, process: BuildMember, error: IncompatibleCode) -> None:
        if self.has_builds or not isinstance(error, NewerVersion):
            super().halted(process, error)

    def refused(self, process: BuildMember, why: str) -> None:
        if process.adapter.code_version >= self.version:
            raise AssertionError(f"{process.build} cannot load the state: {why}")

    def executed(self, process: BuildMember, command: Command) -> None:
        # Until an old database is converted, it has no automatic build, and all members execute.
        if self.has_builds and (process.adapter.logs_statements or not self._is_automatic):
            super().executed(process, command)

    def count_entries(self, cluster: Cluster) -> None:
        """Count what the committed log has."""
        counts, version = self.statement_counts, 1
        for command, result in cluster.observer.applied_commands():
            if command.data.startswith(FRAGMENT_PREFIX):
                counts["fragments"] += 1
                counts["abandoned transactions"] += not decode_fragment(command.data)[0]
            elif command.data.startswith(EXECUTED_PREFIX):
                entry = decode_executed(command.data)
                counts["abandoned transactions"] -= bool(entry.fragment_bytes)
                if entry.subject is Subject.COMMAND:
                    counts["failed commands" if entry.failed else "commands"] += 1
                elif entry.failed:
                    counts["failed upgrades"] += 1
                elif result > version:
                    counts["upgrades"] += 1
                    version = result
            elif decode_call(command.data).name == Ledger.pay.__name__:
                counts["retries and void calls"] += 1
