"""At every boundary, a value arrives exactly or as a listed conversion, or is refused."""

from contextlib import closing
from random import Random

import pytest

import oarlock
from oarlock import StateMachine, UsageError, command, query
from oarlock.batteries import List, Parts
from oarlock.library.named.state.structures import Structures
from oarlock.machine import CaptureFailed, Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.extensions import LEVEL
from oarlock.machine.values.calls import encode_call
from oarlock.server.processes import HOST, PortReservation
from tests.machine.values.samples import kind
from tests.polling import PATIENCE
from tests.settings import scaled, seed_or

SEEDS = range(seed_or(0), seed_or(0) + scaled(120, nightly=3000))

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")]


def drawn(seed):
    rng = Random(seed)
    annotation, draw = kind(rng)
    return annotation, [draw(rng) for _ in range(3)]


def judge(seed, boundary, sample, got):
    """Check what has arrived, which is an exception if the value was refused."""
    where = f"seed {seed}, {boundary}: {sample.value!r} gave {got!r}"
    assert sample.may_be_refused if isinstance(got, Exception) else sample.accepts(got), where


async def outcome(call):
    try:
        return await call
    except UsageError as error:
        return error


def method(name, decorator, function, **annotations):
    function.__name__, function.__annotations__ = name, annotations
    return decorator(function)


def mailbox(annotation, box):
    """Return a class whose methods receive into a list outside the state, and return from it."""
    returns = {"return": annotation}
    methods = [
        method("put", command, lambda self, value: box.append(value), value=annotation),
        method("ask", query, lambda self, value: box.append(value), value=annotation),
        method("pop", command, lambda self: box.pop(), **returns),
        method("peek", query, lambda self: box[-1], **returns),
    ]
    stateless = {"snapshot": lambda self: None, "restore": lambda self, state: None}
    return type("Mailbox", (StateMachine,), {each.__name__: each for each in methods} | stateless)


def member(machine, ports):
    peers, url = {"a": f"http://{HOST}:{ports.take()}"}, f"http://{HOST}:{ports.take()}"
    options = {"serve": url, "request_timeout": PATIENCE}
    return oarlock.Replica(machine, name="a", data_dir=None, initial_cluster=peers, **options), url


@pytest.mark.slow
async def test_arguments_and_results():
    box, cases = [], {seed: drawn(seed) for seed in SEEDS}

    class Mailboxes(Parts):
        def __init__(self):
            for seed, cls in classes.items():
                setattr(self, f"box{seed}", cls())

    classes = {seed: mailbox(annotation, box) for seed, (annotation, _) in cases.items()}
    with closing(PortReservation()) as ports:
        replica, url = member(Mailboxes(), ports)
        async with replica, oarlock.connect(Mailboxes, url, request_timeout=PATIENCE) as client:
            for seed, (_, samples) in cases.items():
                for caller in (replica, client):
                    for sample in samples:
                        await cross(seed, caller, getattr(caller.machine, f"box{seed}"), box, sample)


async def cross(seed, caller, part, box, sample):
    for call, target in ((caller.submit, part.put), (caller.query, part.ask)):
        refusal = await outcome(call(target, sample.value))
        judge(seed, f"argument of {target.__name__} by {caller}", sample, refusal or box.pop())
    for call, target in ((caller.query, part.peek), (caller.submit, part.pop)):
        box[:] = [sample.value]
        judge(seed, f"result of {target.__name__} for {caller}", sample, await outcome(call(target)))


@pytest.mark.lengthy
async def test_named_values():
    with closing(PortReservation()) as ports:
        replica, url = member(Structures(), ports)
        async with replica, oarlock.connect(url, request_timeout=PATIENCE) as cluster:
            for seed in SEEDS:
                annotation, samples = drawn(seed)
                values = cluster.dict(f"values{seed}", annotation)
                for sample in samples:
                    refusal = await outcome(values.set("key", sample.value))
                    judge(seed, "named value", sample, refusal or await values.get("key"))


def battery_holder(annotation, sample):
    class Holder(Parts):
        def __init__(self):
            self.items = List[annotation]()

        @command
        def store(self) -> None:
            self.items.append(sample.value)

    return Holder


def attribute_holder(annotation, sample):
    class Holder(StateMachine):
        def __init__(self):
            self.items = []

        @command
        def store(self) -> None:
            self.items.append(sample.value)

        def snapshot(self):
            return self.items

        def restore(self, items):
            self.items = items

    Holder.restore.__annotations__["items"] = list[annotation]
    return Holder


@pytest.mark.lengthy
@pytest.mark.parametrize("holder", [battery_holder, attribute_holder])
def test_stored_values_and_their_snapshots(holder):
    for seed in SEEDS:
        annotation, samples = drawn(seed)
        for sample in samples:
            cls = holder(annotation, sample)
            adapter, restored = MachineAdapter(cls()), MachineAdapter(cls())
            adapter.extensions.enable(LEVEL)
            [failure] = adapter.apply([Command(1, 1, encode_call(cls.store, (), {}), request=True)], 1)
            judge(seed, "stored value", sample, failure or adapter.machine.items[0])
            if failure:
                continue
            try:
                with closing(adapter.capture(whole=True)) as capture:
                    snapshot = b"".join(capture.chunks())
            except CaptureFailed as refusal:
                judge(seed, "snapshot", sample, refusal)
                continue
            restored.install(restored.prepare([snapshot]), 1)
            judge(seed, "restored value", sample, restored.machine.items[0])
