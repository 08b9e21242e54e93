"""Runs one simulation: first with faults, then without, and finally checks the clients' history.

**Safety phase.** Clients send requests while the scheduled faults are injected. In the safety phase, the
cluster need not make progress, but every event is checked against the safety properties. With remote
clients, the state of single members is damaged too, and has to be repaired. In the workload `fleet`, an
orchestrator also deploys the members, and requires progress after each of its operations.

**Liveness phase.** All faults end, and all members that can start are started. Within a time limit, a leader
must be elected, every member must apply all committed entries, and requests must succeed. In runs with
a large command, the links keep their bandwidth, and that command must commit without an election. Members
that tolerate pauses are paused once more, which must not cause an election either.

**Verdict.** The combined history of all clients must be linearizable.

**Accident phase.** Finally, a correlated failure from `oarlock.sim.accidents` may be injected. The workload
`recipes` has an operator's procedures instead: restarts, restores and forced recoveries.
"""

from collections.abc import Callable, Coroutine
from contextlib import nullcontext
from pathlib import Path
from typing import Any, cast, get_args

import msgspec

from oarlock.errors import UsageError
from oarlock.host.clock import ignoring_suspends
from oarlock.runtime.startup import Step
from oarlock.sim.checks.checkers import Checkers
from oarlock.sim.checks.fleet import count_changes
from oarlock.sim.checks.history import HistoryVerdict, Recorder
from oarlock.sim.checks.large_command import LargeCommandCheck
from oarlock.sim.checks.pauses import PauseCheck
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.context import Observer, SimContext
from oarlock.sim.engine.event_log import NOBODY, EventLog
from oarlock.sim.engine.faults import LARGE_BYTES, Faults
from oarlock.sim.engine.fleet import Fleet
from oarlock.sim.engine.loop import ProcessLoop
from oarlock.sim.engine.member import SimMember
from oarlock.sim.engine.network import Network
from oarlock.sim.engine.operator import VOTERS_MIN
from oarlock.sim.engine.orchestrator import Orchestrator
from oarlock.sim.engine.scratch import ScratchDirectory
from oarlock.sim.engine.world import Livelock, World
from oarlock.sim.plan import DIVERGENCES_OF, FLEET, DivergenceKind, Operation, Plan
from oarlock.sim.workloads.sessions import SessionsWorkload
from oarlock.sim.workloads.workload import CLIENTS, Client, Workload, serving

LIVENESS_TIMEOUTS = 40
"""Minimum number of election timeouts that a cluster is given to recover after the faults end."""
LIVENESS_SECONDS = 20.0
_CATCH_UP_TIMEOUTS = 4
"""Election timeouts that a member is given to catch up after it has installed a snapshot."""
PROGRESS_REQUESTS = 3
"""Number of linearizable requests per client that must succeed after the faults end."""
_LOCK_HOLDER = 2000
"""The number of the client that holds a lock during divergences, above the numbers of all others."""


def _kv() -> Workload:
    from oarlock.sim.workloads.kv import KvWorkload

    return KvWorkload()


def _etcd() -> Workload:
    from oarlock.sim.workloads.etcd.workload import EtcdWorkload

    return EtcdWorkload()


def _recipes(*, named: bool = False) -> Workload:
    from oarlock.sim.workloads.recipes.workload import RecipesWorkload

    return RecipesWorkload(named=named)


def _safeguards() -> Workload:
    from oarlock.sim.workloads.safeguards import SafeguardsWorkload

    return SafeguardsWorkload()


def _builds() -> Workload:
    from oarlock.sim.workloads.builds.workload import BuildsWorkload

    return BuildsWorkload()


def _edits() -> Workload:
    from oarlock.sim.workloads.builds.edits import EditsWorkload

    return EditsWorkload()


def _statements() -> Workload:
    from oarlock.sim.workloads.statements.workload import StatementsWorkload

    return StatementsWorkload()


def _timers() -> Workload:
    from oarlock.sim.workloads.timers import TimersWorkload

    return TimersWorkload()


WORKLOADS: dict[str, Callable[[], Workload]] = {
    "kv": _kv,
    "etcd": _etcd,
    "sessions": SessionsWorkload,
    FLEET: SessionsWorkload,
    "recipes": _recipes,
    "builds": _builds,
    "edits": _edits,
    "statements": _statements,
    "safeguards": _safeguards,
    "timers": _timers,
    "named": lambda: _recipes(named=True),
}
"""The `kv` and `etcd` workloads need LMDB, so they are imported lazily: `storm` must work without LMDB."""


class Report(msgspec.Struct, frozen=True):
    """The result of a simulation: whether it failed, why, and how much happened."""

    plan: Plan
    failure: str | None
    """Description of a failure in one line, or None."""
    phase: str
    """The name of the phase in which the run ended: "safety", "liveness", "verdict" or "accident"."""
    seconds: float
    """Simulated seconds."""
    digest: str
    """A digest of the event log. Identical runs have the same digest."""
    events: int
    committed: int
    """Number of committed log entries."""
    calls: int
    answered: int
    unknown: int
    undecided: bool = False
    """Whether the linearizability check reached its step limit, which is neither a failure nor a pass."""
    page: str | None = None
    """HTML page that visualizes a linearizability violation."""
    repairs: tuple[DivergenceKind, ...] = ()
    """The divergences of the plan that the consistency check has found and repaired."""
    fleet: dict[str, int] = {}
    """How many bootstraps, moves, evictions and passed votes a fleet has had."""
    builds: dict[str, int] = {}
    """How many upgrades have succeeded and failed, states were refused, and deployments have stalled."""
    statements: dict[str, int] = {}
    """How many reruns, fragments, upgrades and the like the workload `statements` has had."""

    @property
    def passed(self) -> bool:
        return self.failure is None and not self.undecided


class _CheckFailed(Exception):
    """Ends a simulation because a check has failed."""


def _is_still_joining(member: SimMember) -> bool:
    """Whether a member that adds itself has no ID yet, or has yet to take a free place among the voters."""
    if member.seed is None:
        return False
    configuration = member.runtime and member.runtime.committed_configuration
    if member.runtime and configuration and member.runtime.leader_id and member.id in configuration.learners:
        return not member.runtime.startup.is_finished(Step.PROMOTION)
    return member.id == member.number


class Simulation:
    """Runs one simulation with the seed, parameters and faults of a `Plan`.

    Create a new instance for each run.

    Args:
        log: the event log to append to; by default a new one.
        workload: the state machine and its clients; by default the workload named in `plan.parameters`.
        observe: a function that wraps the checkers in an observer. The observer receives all member events,
            and must forward them to the checkers.
    """

    def __init__(
        self,
        plan: Plan,
        *,
        log: EventLog | None = None,
        workload: Workload | None = None,
        observe: Callable[[Observer], Observer] | None = None,
    ) -> None:
        self.plan = plan
        self.log = EventLog() if log is None else log
        self.recorder = Recorder()
        self._observe = observe
        self._workload = WORKLOADS[plan.parameters.workload]() if workload is None else workload
        filler = getattr(self._workload, "filler", None)
        self._large_command: bytes | None = None if filler is None else filler(LARGE_BYTES)
        self._failure: str | None = None
        self._judgement = HistoryVerdict()
        self._phase = "safety"
        self._clients: list[Client] = []
        self._working = 0
        self._repairs: list[DivergenceKind] = []

    def run(self) -> Report:
        workload = self.plan.parameters.workload
        for divergence in self.plan.divergences:
            if divergence.kind not in DIVERGENCES_OF.get(workload, ()):
                raise UsageError(f"the workload `{workload}` cannot have the divergence {divergence.kind}")
        for fault in self.plan.faults:
            if workload != FLEET and fault.kind in get_args(Operation):
                raise UsageError(f"only the workload `{FLEET}` can have the fault {fault.kind}")
        self.world = World(self.plan.seed, self.log)
        environment = getattr(self._workload, "environment", lambda world, directory: nullcontext())
        with ignoring_suspends(), ScratchDirectory() as directory, environment(self.world, Path(directory)):
            return self._run(Path(directory))

    def _run(self, directory: Path) -> Report:
        plan, parameters, world = self.plan, self.plan.parameters, self.world
        self.log.hidden = str(directory)
        world.note(NOBODY, "plan", msgspec.json.encode(plan).decode())
        network = Network(world, parameters.link, world.stream("network"))
        self.checkers = Checkers(self.log, self._fail)
        observer = self.checkers if self._observe is None else self._observe(self.checkers)
        serve, make_machine = serving(self._workload), self._workload.make_machine
        setting = SimContext(world, network, parameters, directory, make_machine, serve, observer, self._fail)
        self.cluster = cluster = Fleet(setting) if parameters.workload == FLEET else Cluster(setting)
        try:
            self._safety(cluster)
            self._liveness(cluster)
            self._verdict(cluster)
            if plan.accident or plan.procedures:
                self._accident(cluster)
        except _CheckFailed:
            pass
        except Livelock as stuck:
            self._failure = str(stuck)
        finally:
            cluster.end()
            world.end()
        if self._failure is not None:
            world.note(NOBODY, "check", self._failure)
        return self._report()

    # ---- Phases

    def _safety(self, cluster: Cluster) -> None:
        self._begin("safety")
        if isinstance(cluster, Fleet):
            self._faults = Faults(cluster, ())
            self._start_clients(cluster)
            Orchestrator(cluster, self._faults, self._end_with, self._run_until).run(self.plan.faults)
            return
        for member in cluster.members.values():
            member.start()
        self._faults = Faults(cluster, self.plan.faults, self._large_command)
        self._start_clients(cluster)
        self._run_until(lambda: False, self.plan.parameters.safety_seconds)

    def _start_clients(self, cluster: Cluster) -> None:
        host = cluster.network.host(CLIENTS)
        host.process = self._client_loop = ProcessLoop(  # type: ignore[abstract]
            self.world, CLIENTS, job_seconds=lambda: 0.0, on_error=self._client_error
        )
        for number in range(self.plan.parameters.clients):
            client = Client(cluster, self.recorder, number)
            self._clients.append(client)
            self._task(self._workload.client(client))
        if self.plan.divergences:
            self._divergences(cluster)

    def _divergences(self, cluster: Cluster) -> None:
        from oarlock.sim.workloads.recipes.divergences import Divergences
        from oarlock.sim.workloads.recipes.workload import RecipesWorkload

        workload = cast(RecipesWorkload, self._workload)
        self._clients.append(holder := Client(cluster, Recorder(), _LOCK_HOLDER))
        self._repairs = workload.repairs
        self._task(Divergences(workload, holder).run(self.plan.divergences))

    def _liveness(self, cluster: Cluster) -> None:
        self._begin("liveness")
        parameters = self.plan.parameters
        self._faults.over = True
        cluster.network.heal(parameters.link.bytes_per_second if parameters.large_command_timeouts else 0.0)
        for member in cluster.members.values():
            member.disk.heal()
            member.resume()
            member.set_clock(1.0)
            member.start()
        self._demand(self._has_recovered, lambda: f"the cluster has not recovered: {self._state()};")
        before = self.recorder.agreed
        enough = PROGRESS_REQUESTS * parameters.clients
        self._demand(
            lambda: self.recorder.agreed >= before + enough,
            lambda: f"only {self.recorder.agreed - before} of {enough} requests were answered;",
        )
        for client in self._clients:
            client.stopping = True
        self._demand(
            lambda: self._working == 0, lambda: f"{self._working} clients are still waiting for an answer"
        )
        self._demand(self._has_recovered, lambda: f"the members do not agree: {self._state()};")
        if parameters.large_command_timeouts and self._large_command is not None:
            check = LargeCommandCheck(cluster, self._end_with, self._run_until, self._demand)
            check.run(self._large_command, self._has_recovered)
        if parameters.pause_tolerance:
            PauseCheck(cluster, self._end_with, self._run_until, self._demand).run(self._has_recovered)
        final = Client(cluster, self.recorder, parameters.clients, "final")
        self._task(self._workload.final(final))
        self._demand(lambda: self._working == 0, lambda: "the last reads were not answered", final.progress)

    def _has_recovered(self) -> bool:
        """Whether the cluster has recovered.

        A recovered cluster has a leader, and no configuration change is in progress. All members, including
        learners and those that lost their data, must be running and caught up. A removed member may still be
        running if no peer could notify it of its removal. Members that add themselves must have got in, and
        have become voters if there is room.
        """
        cluster = self.cluster
        leader = cluster.leader()
        if leader is None or leader.runtime is None:
            return False
        commit_index = leader.runtime.commit_index
        configuration = leader.runtime.configuration
        members = [member for member in cluster.members.values() if member.id in configuration.ids]
        if configuration.joint or configuration.joining or len(members) != len(configuration.ids):
            return False
        if commit_index < max(leader.runtime.raft.configuration_index, self.checkers.commit_index):
            return False
        if any(_is_still_joining(member) for member in cluster.members.values()):
            return False
        return all(
            each.runtime is not None and each.runtime.applied_index >= commit_index for each in members
        )

    def _state(self) -> str:
        parts = []
        for member in self.cluster.members.values():
            if member.runtime is None:
                parts.append(f"{member.name} {'without its data' if member.lost else 'down'}")
            else:
                raft = member.runtime.raft
                parts.append(
                    f"{member.name} {raft.role.value} of term {raft.term} applied {raft.applied_index} "
                    f"of {raft.log.last_index}"
                )
        return "; ".join(parts)

    def _verdict(self, cluster: Cluster) -> None:
        self._begin("verdict")
        for member in cluster.members.values():
            self.checkers.archives.compare(member)
        for problem in self.world.unretrieved():
            self._fail(problem)
        if self._failure is not None:
            raise _CheckFailed
        self._judgement = judgement = self._workload.judge(self.recorder, cluster)
        if judgement.problem is not None:
            self._fail(judgement.problem)
            raise _CheckFailed

    def _accident(self, cluster: Cluster) -> None:
        from oarlock.sim.accidents import Accidents  # imported lazily: `storm` does not need LMDB

        if self.plan.procedures:  # a change of the members may still be pending
            ends = self.plan.parameters.safety_seconds + self.plan.parameters.request_timeout
            self._run_until(lambda: False, max(ends - self.world.now, 0.0))
        for member in cluster.members.values():
            if member.damaged:  # bit rot is detected only at startup, and must not compound the accident
                member.kill()
                member.start()
        self._demand(self._has_recovered, lambda: f"the cluster has not recovered: {self._state()};")
        configuration = cluster.configuration()
        if configuration and len(configuration.voters) < min(VOTERS_MIN, self.plan.parameters.members):
            return  # members have left, and the others could not replace one of them
        self._begin("accident")
        if self.plan.accident:
            Accidents(cluster, self._fail, self._run_until, self._demand).run(self.plan.accident)
        else:
            self._procedures(cluster)

    def _procedures(self, cluster: Cluster) -> None:
        from oarlock.sim.workloads.recipes.procedures import Procedures
        from oarlock.sim.workloads.recipes.workload import RecipesWorkload

        if not isinstance(self._workload, RecipesWorkload):
            raise UsageError("only a plan with the workload `recipes` or `named` can have procedures")
        procedures = Procedures(cluster, self._fail, self._run_until, self._demand)
        procedures.carry_out(self.plan.procedures, self._workload, self._task)
        self._demand(lambda: self._working == 0, lambda: f"{self._working} clients do not end")

    # ---- Helpers

    def _begin(self, phase: str) -> None:
        self._phase = phase
        self.world.note(NOBODY, "phase", phase)

    def _run_until(self, until: Callable[[], bool], seconds: float) -> bool:
        """Run until the condition holds; raises `_CheckFailed`."""
        deadline = self.world.now + seconds
        done = self.world.run(lambda: self._failure is not None or until(), deadline)
        if self._failure is not None:
            raise _CheckFailed
        return done

    def _task(self, coroutine: Coroutine[Any, Any, None]) -> None:
        self._working += 1

        async def work() -> None:
            try:
                await coroutine
            except Exception as error:
                self._client_error("it fails", error)
            self._working -= 1

        self._client_loop.enter(lambda: self._client_loop.create_task(work()))

    def _fail(self, what: str) -> None:
        """Record a failure, which `_run_until` or `_demand` then raises to end the run.

        Only the first failure counts.
        """
        if self._failure is None:
            self._failure = what
            self.world.halt()

    def _end_with(self, what: str) -> None:
        self._fail(what)
        raise _CheckFailed

    def _demand(
        self, until: Callable[[], bool], problem: Callable[[], str], progress: Callable[[], int] = lambda: 0
    ) -> None:
        timeout = self.plan.parameters.election_timeout
        seconds = max(LIVENESS_SECONDS, LIVENESS_TIMEOUTS * timeout)
        # One client drains the queues, job by job, and a backlog has no fixed size. So it gets more time for
        # as long as it finishes jobs, of which there are finitely many.
        while True:
            before = progress()
            if self._run_until(until, seconds):
                return
            if progress() == before:
                break
        # A simulated transfer takes many seconds, because its chunks are tiny. Let one in progress finish.
        statuses = [member.status() for member in self.cluster.members.values()]
        if any(each and each.snapshot.received for each in statuses):
            if self._run_until(until, seconds):
                return
            seconds *= 2
        # A member whose transfer has only just ended still has to apply the entries after the snapshot.
        grace = self.checkers.snapshot_installed_at + _CATCH_UP_TIMEOUTS * timeout - self.world.now
        if grace > 0:
            if self._run_until(until, grace):
                return
            seconds += grace
        self._end_with(f"{problem()} {seconds:.0f} s after everything was healed")

    def _client_error(self, message: str, error: BaseException | None) -> None:
        self._fail(f"a client: {message}: {error!r}")

    def _report(self) -> Report:
        calls = self.recorder.calls
        return Report(
            plan=self.plan,
            failure=self._failure,
            phase=self._phase,
            seconds=round(self.world.now, 6),
            digest=self.log.digest,
            events=self.log.count,
            committed=self.checkers.commit_index,
            calls=len(calls),
            answered=self.recorder.answered,
            unknown=sum(call.returned is None and not call.failed for call in calls),
            undecided=self._judgement.undecided,
            page=self._judgement.page,
            repairs=tuple(self._repairs),
            fleet=self._fleet_counts(),
            builds=dict(getattr(self._workload, "build_counts", {})),
            statements=dict(getattr(self._workload, "statement_counts", {})),
        )

    def _fleet_counts(self) -> dict[str, int]:
        if not isinstance(self.cluster, Fleet):
            return {}
        return {"foundings": len(self.cluster.cluster_ids), **count_changes(self.checkers.logs.committed)}
