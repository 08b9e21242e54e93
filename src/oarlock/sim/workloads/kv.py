"""Simulates clients that put, get, delete and swap a few keys in the production store, `oarlock.server.kv`.

Values are unique, so the result of a read identifies the write that stored the value. A swap
(compare-and-swap) puts a key if the key is unchanged since the client last saw it. If the comparison fails,
the swap reads the key instead. There are three kinds of gets:

- A *linearizable* get returns the latest value.
- A *serializable* get returns the member's local value, which may be arbitrarily stale.
- A get with *bounded staleness* may return an old value, but only for a limited time after the value was
  overwritten.

After the run, the workload checks that

- the clients' history is linearizable, except for reads that may be stale;
- every committed command and every read has the same result as in the reference model, `model_kv`;
- serializable reads at one process never go back to an older revision;
- all members have equal stores at the end of the run.
"""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, Literal

import msgspec

from oarlock.linearizability import KV
from oarlock.machine import Machine
from oarlock.rpc.etcd_pb import kv_pb2, rpc_pb2
from oarlock.runtime.runtime import Runtime
from oarlock.server.kv import DeleteResult, PutResult, Store, TxnResult
from oarlock.server.kv.commands import DELETE_RANGE, PUT, TXN
from oarlock.sim.checks.history import HistoryVerdict, Recorder, judge_history
from oarlock.sim.checks.machines import unequal
from oarlock.sim.engine.cluster import Cluster
from oarlock.sim.engine.member import SimMember
from oarlock.sim.workloads.model_kv import KeyValuePair, KvModel
from oarlock.sim.workloads.workload import Client, MemberResponse, failed, read

MAP_BYTES = 256 << 10
"""Initial LMDB map size of a store: small, so that startup is fast and map growth is tested."""

Target = Literal["value", "version", "mod_revision", "create_revision"]
_TARGETS: dict[Target, rpc_pb2.Compare.CompareTarget.ValueType] = {
    "value": rpc_pb2.Compare.VALUE,
    "version": rpc_pb2.Compare.VERSION,
    "mod_revision": rpc_pb2.Compare.MOD,
    "create_revision": rpc_pb2.Compare.CREATE,
}


class Put(msgspec.Struct, frozen=True):
    key: str
    value: str
    previous: bool = False
    """Whether to return the previous key-value pair."""


class Delete(msgspec.Struct, frozen=True):
    key: str
    previous: bool = False


class Cas(msgspec.Struct, frozen=True):
    """Compare-and-swap: writes a key if its value, version or revision matches, and reads it otherwise."""

    key: str
    target: Target
    expected: str | int
    value: str


class Get(msgspec.Struct, frozen=True):
    key: str
    how: Literal["get", "serializable", "stale"] = "get"
    """`get` is linearizable."""


Change = Put | Delete | Cas


class Response(msgspec.Struct, frozen=True):
    """A simulated member's response to a put, get, delete or swap."""

    revision: int
    """The store's revision after the operation."""
    pair: KeyValuePair | None = None
    """The key-value pair that a get or a failed swap read.

    For a write, this field holds the previous key-value pair, if the client requested it.
    """
    done: int = 1
    """Number of keys that a delete or a compare-and-swap has changed."""


class ServedRead(msgspec.Struct, frozen=True):
    """A get that a simulated member has answered, to be compared with the reference model."""

    member: str
    key: str
    response: Response


class KvWorkload:
    """Simulates clients that put, get, delete and swap keys, and checks their responses.

    Implements `oarlock.sim.workloads.workload.Workload`.
    """

    def __init__(self) -> None:
        self.reads: list[ServedRead] = []
        self._serial = 0
        self._asked: dict[bytes, Change] = {}
        """Maps each encoded command to the client request from which it was created."""
        self._seen: dict[tuple[int, str], KeyValuePair] = {}
        """For each client and key, the key-value pair that the client last saw."""
        self._latest: dict[str, int] = {}
        """For each member process, the revision of the latest serializable read that it served."""
        self._went_back: str | None = None

    def make_machine(self, directory: Path) -> Machine:
        return Store.open(directory, map_bytes=MAP_BYTES)

    def filler(self, size: int) -> bytes:
        """Return a command that deletes a long key, which does not exist."""
        request = Delete("x" * size)
        self._asked[command_of(request)] = request
        return command_of(request)

    # ---- Server side

    def serve(
        self,
        member: SimMember,
        runtime: Runtime,
        request: Get | Change,
        answer: Callable[[MemberResponse], None],
    ) -> None:
        member.report_watchers(lambda: False)  # this workload has no watchers
        if not isinstance(request, Get):
            command = command_of(request)
            self._asked[command] = request
            runtime.propose(command, lambda result, error: answer(_answer(result, error)))
        elif request.how == "serializable":
            response = self._serve_read(member, request.key)
            process = f"process {member.starts} of {member.name}"
            latest = self._latest.get(process, 0)
            if response.revision < latest:
                self._went_back = (
                    f"serializable reads at {process} go back from revision {latest} to {response.revision}"
                )
            self._latest[process] = response.revision
            answer(MemberResponse(response))
        else:
            staleness = member.parameters.election_timeout if request.how == "stale" else 0.0
            serve_read = partial(self._serve_read, member, request.key)
            read(member, runtime, serve_read, answer, max_staleness=staleness)

    def _serve_read(self, member: SimMember, key: str) -> Response:
        watched: Any = member.machine
        store: Store = watched.machine
        response = Response(store.revision, _pair(store.get(key.encode())))
        self.reads.append(ServedRead(member.name, key, response))
        return response

    # ---- Client side

    async def client(self, client: Client) -> None:
        while not client.stopping:
            await client.think()
            await self._ask(client, self._draw(client))

    def _draw(self, client: Client) -> Get | Change:
        key = f"k{client.random.randrange(client.parameters.keys)}"
        dice = client.random.random()
        if dice < 0.45:
            self._serial += 1
            value = f"v{self._serial}"
            return Put(key, value, previous=dice < 0.15) if dice < 0.3 else self._swap(client, key, value)
        if dice < 0.55:
            return Delete(key, previous=dice < 0.5)
        return Get(key, "serializable" if dice < 0.65 else "stale" if dice < 0.75 else "get")

    def _swap(self, client: Client, key: str, value: str) -> Cas:
        """Write a key if it is unchanged since this client last saw it."""
        seen = self._seen.get((client.number, key))
        if seen is None:
            return Cas(key, "version", 0, value)
        target = tuple(_TARGETS)[self._serial % len(_TARGETS)]
        return Cas(key, target, getattr(seen, target), value)

    async def final(self, client: Client) -> None:
        for number in range(client.parameters.keys):
            for member in client.cluster.participants():
                await client.insist(member, partial(self._ask, client, Get(f"k{number}"), member.name))

    async def _ask(self, client: Client, request: Get | Change, target: str | None = None) -> bool:
        """Send a request, and return whether it got a response."""
        reads = isinstance(request, Get)
        name = request.how if isinstance(request, Get) else type(request).__name__.lower()
        arguments: tuple[Any, ...] = (request.value,) if isinstance(request, Put) else ()
        if isinstance(request, Cas):
            arguments = (request.target, request.expected, request.value)
        text = " ".join(map(str, (name, request.key, *arguments)))
        with client.calling(text, name, arguments, key=request.key, reads=reads) as call:
            response: Response = await client.ask(request, target=target)
            pair = response.pair
            if isinstance(request, Get | Cas) and pair is not None:
                self._seen[client.number, request.key] = pair
            found = f"{pair.value} of revision {pair.mod_revision}" if pair else "nothing"
            shown = "done" if isinstance(request, Cas) and response.done else found
            alone = name in ("serializable", "stale")
            text = f"{text}: {shown}, at revision {response.revision}"
            client.returned(call, _recorded(request, response), text, alone=alone)
        return call.returned is not None

    # ---- Verdict

    def judge(self, recorder: Recorder, cluster: Cluster) -> HistoryVerdict:
        calls = [call for call in recorder.calls if call.name in ("put", "cas", "delete", "get")]
        judgement = judge_history(calls, KV)
        if judgement.problem is not None:
            return judgement
        problem = self._went_back or self._replay(cluster) or unequal(cluster.running())
        return judgement if problem is None else HistoryVerdict(problem)

    def _replay(self, cluster: Cluster) -> str | None:
        """Compare all results and reads with the model."""
        model = KvModel()
        for command, result in cluster.observer.applied_commands():
            expected, given = _execute(model, self._asked[command.data]), _response_of(result)
            if given != expected:
                return f"the command at {command.index} returned {given!r} instead of {expected!r}"
        for served in self.reads:
            revision, pair = served.response.revision, served.response.pair
            if revision > model.revision:
                return f"{served.member} answered a get at revision {revision}, which never existed"
            expected_pair = model.states[revision].get(served.key)
            if pair != expected_pair:
                return (
                    f"{served.member} answered a get of {served.key} at revision {revision} with {pair!r} "
                    f"instead of {expected_pair!r}"
                )
        return None


def command_of(request: Change) -> bytes:
    """Convert a simulated write request to the store command that is proposed to the Raft log."""
    key = request.key.encode()
    if isinstance(request, Put):
        put = rpc_pb2.PutRequest(key=key, value=request.value.encode(), prev_kv=request.previous)
        return PUT + put.SerializeToString()
    if isinstance(request, Delete):
        delete = rpc_pb2.DeleteRangeRequest(key=key, prev_kv=request.previous)
        return DELETE_RANGE + delete.SerializeToString()
    expected: Any = request.expected.encode() if isinstance(request.expected, str) else request.expected
    compare = rpc_pb2.Compare(key=key, target=_TARGETS[request.target], **{request.target: expected})
    success = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=request.value.encode()))
    failure = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key))
    swap = rpc_pb2.TxnRequest(compare=[compare], success=[success], failure=[failure])
    return TXN + swap.SerializeToString()


def _execute(model: KvModel, request: Change) -> Response:
    """Execute a change on the model, and return the expected response."""
    before = model.states[-1].get(request.key)
    match request:
        case Put(key, value, previous):
            model.write([(key, value)])
            return Response(model.revision, before if previous else None)
        case Delete(key, previous):
            model.write((), [key])
            return Response(model.revision, before if previous else None, int(before is not None))
        case Cas(key, target, expected, value):
            # A missing key has no value, and zero for everything else.
            found = getattr(before, target) if before else None if target == "value" else 0
            if found != expected:
                return Response(model.revision, before, 0)
            model.write([(key, value)])
            return Response(model.revision)


def _answer(result: Any, error: BaseException | None) -> MemberResponse:
    return MemberResponse(_response_of(result)) if error is None else failed(error)


def _response_of(result: Any) -> Any:
    """Convert the store's result to a `Response`, passing errors through."""
    match result:
        case TxnResult():
            found = [] if result.succeeded else result.results[0].kvs
            return Response(result.revision, _pair(next(iter(found), None)), int(result.succeeded))
        case DeleteResult():
            return Response(result.revision, _pair(next(iter(result.prev_kvs), None)), result.deleted)
        case PutResult():
            return Response(result.revision, _pair(result.prev_kv))
    return result


def _pair(record: bytes | None) -> KeyValuePair | None:
    if record is None:
        return None
    pair = kv_pb2.KeyValue.FromString(record)
    return KeyValuePair(pair.value.decode(), pair.create_revision, pair.mod_revision, pair.version)


def _recorded(request: Get | Change, response: Response) -> dict[str, Any]:
    """Convert a response to the format of `oarlock.linearizability.KV`."""
    pair = msgspec.to_builtins(response.pair)
    match request:
        case Get():
            return {"revision": response.revision, "kv": pair}
        case Cas():
            return {"revision": response.revision, "succeeded": bool(response.done), "kv": pair}
    found = {"revision": response.revision}
    if isinstance(request, Delete):
        found["deleted"] = response.done
    return {**found, "prev": pair} if request.previous else found
