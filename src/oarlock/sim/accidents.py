"""Injects correlated failures ("accidents"), which hit many members at once, at the end of a run.

Most of these failures lose acknowledged writes or split the cluster into two histories. Raft's safety
properties do not hold after such a failure, so `oarlock.sim.checks.accidents` has separate checks. After the
failure, members with intact data must serve their keys again.
"""

import shutil
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import cast

from oarlock.errors import StorageError
from oarlock.machine import Machine
from oarlock.node.force_flag import PROBE_SECONDS
from oarlock.node.force_new_cluster import examine, mark_as_restored
from oarlock.node.instance import SWEEP_SECONDS
from oarlock.raft import Configuration, Member
from oarlock.raft.types import CompactedPrefix, HardState, Snapshot
from oarlock.runtime.status import Status
from oarlock.sim.checks.accidents import ORIGINAL, VALUE, AccidentChecker, keys_on
from oarlock.sim.checks.machines import unequal
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.context import CLUSTER_ID
from oarlock.sim.engine.member import SimMember
from oarlock.sim.engine.torn_store import tear
from oarlock.sim.engine.transport import url_of
from oarlock.storage import DataDir, DiskSnapshots
from oarlock.storage.dirty_marker import STORE_FILE
from oarlock.storage.memory_files import MemoryFiles
from oarlock.storage.recovery import recover
from oarlock.storage.space import SEGMENT_BYTES_MIN
from oarlock.storage.writer import LogWriter

Condition = Callable[[], bool]


class Accidents:
    """Injects one correlated failure.

    This class has one method for each kind of failure in `oarlock.sim.plan.ACCIDENTS`.

    Args:
        run_until: runs the simulation until a condition holds or a timeout expires.
        demand: runs the simulation until a condition holds, and fails with the given message on timeout.
    """

    def __init__(
        self,
        cluster: Cluster,
        fail: Callable[[str], None],
        run_until: Callable[[Condition, float], bool],
        demand: Callable[[Condition, Callable[[], str]], None],
    ) -> None:
        self._cluster, self._world = cluster, cluster.world
        self._fail, self._run_until, self._demand = fail, run_until, demand
        self._rng = cluster.world.stream("accident")
        self._timeout = cluster.parameters.election_timeout
        self._members = cluster.participants()
        voters = (cluster.configuration() or Configuration()).voters
        self._voters = [member for member in self._members if member.id in voters]
        self._unmounted: list[MemoryFiles] = []
        self._checker = AccidentChecker(cluster.world.log, fail)

    def run(self, kind: str) -> None:
        for member in self._cluster.members.values():
            if member not in self._members:
                member.kill()
            member.expected = (StorageError,)
        self._checker.take_over(self._members)
        self._probe()
        self._write(2)
        getattr(self, kind)()
        self._let_sweep()
        self._checker.check_copies([*self._unmounted, *(member.disk.files for member in self._members)])

    # ---- Accidents

    def late_volumes(self) -> None:
        """Start members before the volume with their data directory or `wal/` is mounted."""
        rng, part = self._rng, self._rng.choice(("", "", "", "wal"))
        alone = not part and rng.random() < 0.3
        late = self._some(self._members, 1 if alone else rng.choice((len(self._members), None)))
        self._stop(late, f"start without {part or 'their volumes'}")
        real = {member: self._mount(member, MemoryFiles(), part) for member in late}
        if alone:
            self._note(late, "still has its single-member bootstrap flags")
            late[0].initial_configuration = _configuration(late)
            self._cut_off(late[0], rng.choice((0, 5, 5)) * self._timeout)
        self._start(late)
        intact = [member for member in self._members if member not in late]
        if self._is_majority(intact) and (alone or rng.random() < 0.6):
            self._serve(self._members, ORIGINAL)
            self._let_sweep()
        self._wait(rng.choice((1, 5)) * self._timeout)
        for member in late:
            self._stop([member], "gets its volume")
            self._mount(member, real[member], part, ORIGINAL)
            member.start()
            self._wait(rng.choice((0, 0, 2)) * self._timeout)
        self._serve(self._members, ORIGINAL)

    def rewind(self) -> None:
        """Restore all members from disk snapshots that were taken at different times."""
        checker, copies = self._checker, {}
        common = set(checker.keys[ORIGINAL])
        for member in self._some(self._members, len(self._members)):
            copies[member] = member.disk.files.copy()
            self._write(self._rng.choice((0, 0, 2, 4)))
        self._stop(self._members, "are restored from their disk snapshots")
        # A member cannot protect an entry that it does not know to be committed.
        stored = [examine(copy, member.directory).history for member, copy in copies.items()]
        known = max(each.index for each in stored if each is not None)
        checker.acknowledged = {key: index for key, index in checker.acknowledged.items() if index <= known}
        checker.keys[ORIGINAL], checker.may_fork = common, True
        for member, copy in reversed(copies.items()) if self._rng.random() < 0.3 else copies.items():
            member.replace_data(copy)
            member.start()
            self._wait(self._rng.choice((0, 0, 3)) * self._timeout)
        self._wait(5 * self._timeout)
        self._serve(self._members, ORIGINAL, unless=lambda: checker.forked)
        self._wait(3 * self._timeout)

    def restore(self) -> None:
        """Restore a backup on some machines, while the members on the other machines keep running."""
        rng, source = self._rng, self._rng.choice(self._members)
        machine, keys = cast(Machine, source.machine), set(self._checker.keys[ORIGINAL])
        self._serve([source], ORIGINAL)
        with closing(machine.capture()) as capture:
            backup, index = list(capture.chunks()), machine.applied_index
        self._write(2)
        count = len(self._members)
        new = self._some(self._members, rng.randint(1, count - 1))
        listed = self._members if 2 * len(new) > count and rng.random() < 0.7 else new
        snapshot = Snapshot(index, 1, _configuration(listed), index, int(1000 * self._world.now))
        self._stop(new, f"are restored from a backup, as a cluster of {len(listed)}")
        self._checker.keys["the restored cluster"] = keys
        for member in new:
            self._mount(member, self._restored(member, snapshot, backup), "", "the restored cluster")
            member.force_flag = rng.random() < 0.3
        self._start(new)
        self._serve(new, "the restored cluster")
        if self._is_majority(old := [member for member in self._members if member not in new]):
            self._serve(old, ORIGINAL)
        self._wait(1.0)  # until all members have reconnected
        self._serve(new, "the restored cluster")

    def force_flag(self) -> None:
        """Simulate an operator who forgets to remove `--force-new-cluster` from one member or from all."""
        rng = self._rng
        flagged = self._some(self._voters, 1) if rng.random() < 0.6 else self._members
        needed = len(flagged) == 1 and rng.random() < 0.5
        self._stop(self._members if needed else flagged, "stop")
        self._note(flagged, "get --force-new-cluster")
        for member in flagged:
            member.force_flag = True
        serving, history = (flagged, "the forced cluster") if needed else (self._members, ORIGINAL)
        for member in flagged if needed else ():
            self._checker.of[member.name] = history
            self._checker.keys[history] = keys_on(member.disk.files) & self._checker.keys[ORIGINAL]
        self._start(flagged)
        self._serve(serving, history)
        self._stop(self._members, "stop, and the first one starts long before the others")
        flagged[0].start()
        self._wait(PROBE_SECONDS + self._timeout)
        self._start(self._members)
        self._wait(2 * self._timeout)
        self._serve(serving, history)

    def poison(self) -> None:
        """Simulate a bug that makes every member fail to apply one log entry, until a fix is deployed."""
        ids = [member.id for member in self._members]
        self._stop(self._members, "get software with a bug")
        self._checker.buggy = True
        self._start(self._members)
        self._demand(
            lambda: not self._is_majority([each for each in self._voters if not each.halted]),
            lambda: "the members do not halt at an entry that always fails;",
        )
        self._wait(self._rng.choice((0, 5)) * self._timeout)
        self._stop(self._members, "get fixed software")
        self._checker.buggy = False
        self._start(self._members)
        self._serve(self._members, ORIGINAL)
        if ids != [member.id for member in self._members]:
            self._fail("a member was replaced because of a bug, although its data was intact")

    def store_damage(self) -> None:
        """Corrupt the store's pages, either detectably on any number of members or silently on a minority."""
        rng, how = self._rng, self._rng.choice(("header", "values", "values", "lost writes"))
        count = None if how == "header" else rng.randint(1, max(1, (len(self._voters) - 1) // 2))
        self._checker.damaged = damaged = self._some(self._members, count)
        self._serve(self._members, ORIGINAL)
        self._stop(damaged, f"have a damaged store: {how}")
        for member in damaged:
            path = member.directory / "kv" / STORE_FILE
            data = path.read_bytes()
            if how == "lost writes":
                tear(path.parent, rng)
            elif how == "values":
                path.write_bytes(data.replace(VALUE.encode(), VALUE.upper().encode()))
            else:
                path.write_bytes(bytes(8192) + data[8192:])
        self._start(damaged)
        self._serve(self._members, ORIGINAL)
        self._demand(lambda: not unequal(self._members), lambda: f"{unequal(self._members)};")

    # ---- Operator and clients

    def _some(self, members: Sequence[SimMember], count: int | None) -> list[SimMember]:
        return self._rng.sample(members, count or self._rng.randint(1, len(members)))

    def _is_majority(self, members: Sequence[SimMember]) -> bool:
        return 2 * sum(member in self._voters for member in members) > len(self._voters)

    def _note(self, members: Sequence[SimMember], text: str) -> None:
        self._world.note("-", "fault", f"{' '.join(member.name for member in members)} {text}")

    def _stop(self, members: Sequence[SimMember], why: str) -> None:
        self._note(members, why)
        for member in members:
            member.kill()

    def _start(self, members: Sequence[SimMember]) -> None:
        for member in members:
            self._world.after(self._rng.random() * self._timeout / 2, member.start)
        self._wait(self._timeout / 2)

    def _cut_off(self, member: SimMember, seconds: float) -> None:
        for other in self._members:
            self._cluster.network.cut(other.name, member.name)
        self._world.after(seconds, self._cluster.network.heal)

    def _wait(self, seconds: float) -> None:
        self._run_until(lambda: False, seconds)

    def _let_sweep(self) -> None:
        """Give the members time to delete any quarantined data that they consider redundant."""
        if any(status.quarantined for status in _statuses(self._members)):
            self._wait(SWEEP_SECONDS)

    def _probe(self) -> None:
        member = self._rng.choice(self._members)
        self._checker.probe(member, writes=self._rng.random() < 0.5)
        self._world.after(self._timeout / len(self._members), self._probe)

    def _write(self, count: int) -> None:
        keys = self._checker.keys[ORIGINAL]
        enough = len(keys) + count
        self._demand(lambda: len(keys) >= enough, lambda: "no key can be written;")

    def _serve(self, members: Sequence[SimMember], history: str, unless: Condition = lambda: False) -> None:
        """Require these members to serve requests and to have all keys of the cluster named by `history`."""
        checker, since = self._checker, self._world.now

        def silent() -> list[SimMember]:
            return [
                each
                for each in members
                if checker.answered[each.name] <= since or checker.of[each.name] != history
            ]

        def problem() -> str:
            states = "; ".join(f"{each.name} is {each.state} {each.waiting}" for each in _statuses(silent()))
            return f"{history} does not serve: {' '.join(each.name for each in silent())}: {states};"

        self._demand(lambda: not silent() or unless(), problem)

    def _mount(self, member: SimMember, files: MemoryFiles, part: str, history: str = "") -> MemoryFiles:
        """Replace the contents of a member's data directory or subdirectory, and return the old contents."""
        before = member.disk.files
        if part:
            before = MemoryFiles()
            _move(member.disk.files, before, member.directory / part)
            _move(files, member.disk.files, member.directory / part)
            # A member that was replaced meanwhile may not have received its first entry yet.
            self._checker.of[member.name] = self._checker.of[member.name] or ORIGINAL
        else:
            self._checker.of[member.name] = history
            member.disk.replace(files)
            # The store is in a real directory.
            store, aside = member.directory / "kv", member.directory.with_suffix(".unmounted")
            if history == ORIGINAL:
                shutil.rmtree(store, ignore_errors=True)
                store, aside = aside, store
            if store.exists():
                store.rename(aside)
        self._unmounted.append(before)
        return before

    def _restored(self, member: SimMember, snapshot: Snapshot, backup: list[bytes]) -> MemoryFiles:
        """Return a disk with the data directory of a restored member."""
        files, ids, random = MemoryFiles(), (CLUSTER_ID + 1, member.number), self._rng
        directory = DataDir.open(
            member.directory, cluster_id=ids[0], member_id=ids[1], boot_id="", files=files
        )
        with closing(DiskSnapshots(directory.snapshots_dir, files=files)) as snapshots:
            snapshots.load()
            snapshots.write(snapshot, backup)
        log, tail = recover(files, directory.wal_dir)
        writer = LogWriter(files, directory.wal_dir, SEGMENT_BYTES_MIN, log, tail, random)
        writer.append(HardState(1, commit_index=snapshot.index), (), CompactedPrefix(snapshot.index, 1))
        writer.close(clean=True)
        mark_as_restored(files, member.directory, *ids, random, self._world.now)
        directory.close(clean=True)
        return files


def _statuses(members: Sequence[SimMember]) -> list[Status]:
    return [status for member in members if (status := member.status()) is not None]


def _configuration(members: Sequence[SimMember]) -> Configuration:
    """Return the initial configuration for a bootstrap with these members."""
    named = sorted((each.number, each.name) for each in members)
    entries = tuple(Member(number, name, (url_of(name),)) for number, name in named)
    return Configuration(voters=tuple(entry.id for entry in entries), members=entries)


def _move(source: MemoryFiles, target: MemoryFiles, directory: Path) -> None:
    for path in [path for path in source.paths() if path.parent == directory]:
        target.create(path)
        target.overwrite(path, source.contents(path))
        source.remove(path)
    for files in (source, target):
        files.sync_dir(directory)
