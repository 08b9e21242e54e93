"""Each named operation has all of its parts. These tests find a new operation by themselves."""

import inspect
import re
from annotationlib import Format, get_annotations
from itertools import cycle
from types import ModuleType, SimpleNamespace

import msgspec
import pytest

import oarlock
from oarlock.library.named.client import handles, step_handles
from oarlock.library.named.client.raw_calls import STORING
from oarlock.library.named.state.operations import reads_key, rehearsal_of
from oarlock.library.named.state.steps import Draft, LoggedStep
from oarlock.library.named.state.structures import Structures
from oarlock.machine import Command
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.built_in.extensions import encode_enable
from oarlock.machine.clock import CommandClock
from oarlock.machine.declare import commands_of, queries_of
from oarlock.machine.levels import LEVEL, RELEASES
from oarlock.machine.topics import scope_of
from oarlock.machine.values.calls import encode_call

METHODS = {each.__name__: each for each in (*commands_of(Structures).values(), *queries_of(Structures))}
KEYED = {name for name in METHODS if name.startswith(("dict_", "counter_", "set_"))}
STEPS = {name for name in KEYED if rehearsal_of(METHODS[name])}
STEPS_WITHOUT_CALLS = {"dict_replace", "dict_replace_keeping_ttl", "dict_setdefault"}
"""A transaction has `require` and `add` instead."""
OWN_REHEARSALS = sorted(name for name in STEPS if rehearsal_of(METHODS[name]) is METHODS[name])
NEEDS_LEVEL = "__oarlock_needs_level__"
KEYS = ("k", "other")
SAMPLES = {
    "bytes": b"new",
    "int": 2,
    "float": 5.0,
    "bool": True,
    "list[str]": ["k", "other"],
    "dict[str, bytes]": {"k": b"new", "other": b""},
}
"""An argument for each annotation but `str`."""


def used_in(module: ModuleType) -> set[str]:
    return KEYED & set(re.findall(r"\bStructures\.(\w+)", inspect.getsource(module)))


def member() -> MachineAdapter:
    adapter = MachineAdapter(Structures())
    adapter.apply([Command(1, 1, encode_enable(LEVEL), None, 0)], 1)
    return adapter


def arguments_for(name: str) -> list[object]:
    """Return arguments for an operation. If it has two parameters for keys, they get different ones."""
    written = get_annotations(METHODS[name], format=Format.STRING)
    _, *annotations, _ = (each.removesuffix(" | None") for each in written.values())
    keys = cycle(KEYS)
    return [name.partition("_")[0], *(next(keys) if each == "str" else SAMPLES[each] for each in annotations)]


def fill(machine: Structures, keys: tuple[str, ...]) -> None:
    for key in keys:
        machine.dict_set("dict", key, b"old value")
        machine.counter_add("counter", key)
        machine.set_add("set", key)


def test_every_operation_has_a_call_on_its_handle():
    assert KEYED - used_in(handles) == set(), "add a call to handles.py"


def test_the_steps_are_the_operations_that_have_a_call_on_the_handle_of_a_transaction():
    common = {each.size.__name__ for each in handles.COMMON_METHODS.values()}
    ttls = {each.__name__ for each in (*handles.DictCalls._ttl_methods, *handles.CounterCalls._ttl_methods)}
    assert STEPS - STEPS_WITHOUT_CALLS - common - ttls - used_in(step_handles) == set(), (
        "add a call to step_handles.py"
    )
    assert used_in(step_handles) - STEPS == set(), "declare the operation with `step=True`"


def test_every_operation_that_names_its_keys_is_a_step():
    on_keys = {name for name in KEYED if {"_change_keys", "_read_keys"} & {*METHODS[name].__code__.co_names}}
    assert len(on_keys) > 10
    assert on_keys - STEPS == set(), "declare the operation with `step=True`"


@pytest.mark.slow
@pytest.mark.parametrize("existing", [(), KEYS[:1], KEYS], ids=len)
@pytest.mark.parametrize("name", OWN_REHEARSALS)
def test_a_rehearsal_changes_nothing_and_predicts_the_result_and_the_growth(name, existing):
    adapter, method, arguments = member(), METHODS[name], arguments_for(name)
    machine = adapter.machine
    with CommandClock(0, adapter.extensions):
        fill(machine, existing)
        before, size, draft = machine.snapshot(), machine._bytes, Draft(machine)
        rehearsed = method(draft, *arguments)
        assert machine.snapshot() == before
        growth = draft.growth
        assert method(machine, *arguments) == rehearsed
    assert machine._bytes - size == growth, "list all keys that the operation uses"
    assert growth <= 0 or machine.structures(), "declare the change with `grows=True`"


@pytest.mark.parametrize("name", [each for each in OWN_REHEARSALS if each in commands_of(Structures)])
def test_a_command_wakes_the_watches_of_every_key_that_it_lists(name):
    machine, arguments, listed = Structures(), arguments_for(name), []
    recorder = SimpleNamespace(_change_keys=lambda kind, name, keys, change, **_: listed.extend(keys))
    METHODS[name](recorder, *arguments)
    changed = set(scope_of(machine, name)(machine, arguments))
    assert listed
    for key in listed:
        assert changed.intersection(reads_key(machine, [arguments[0], key])), "declare `changes_all`"


def test_the_arguments_that_hold_values_follow_from_the_annotations():
    expected = {
        **{name: [2] for name in ("dict_set", "dict_setdefault", "dict_add", "dict_set_keeping_ttl")},
        **{name: [3] for name in ("dict_replace", "dict_replace_keeping_ttl")},
        **{name: [1] for name in ("dict_update", "queue_put", "queue_add", "queue_add_all")},
        "channel_broadcast": [1],
    }
    assert expected.items() <= STORING.items()
    assert {"dict_pop", "limit", "budget", "transaction"}.isdisjoint(STORING)


def test_a_step_above_the_level_of_the_cluster_fails_as_on_a_member_that_lacks_it(monkeypatch):
    def error_of(method: str) -> str:
        step = LoggedStep(msgspec.msgpack.encode((method, ["d", "k", b"value"])))
        call = encode_call(Structures.transaction, ([step],), {})
        [error] = member().apply([Command(2, 1, call, True, 0)], 2)
        return str(error).replace(method, "NAME")

    monkeypatch.setattr(Structures.dict_add, NEEDS_LEVEL, LEVEL + 1)
    assert error_of("dict_add") == error_of("dict_unknown")


def test_a_member_refuses_a_command_above_the_level_of_the_cluster(monkeypatch):
    monkeypatch.setitem(RELEASES, LEVEL + 1, "9.9")
    monkeypatch.setattr(Structures.dict_add, NEEDS_LEVEL, LEVEL + 1)
    call = encode_call(Structures.dict_add, ("d", "k", b"value"), {})
    with pytest.raises(oarlock.WrongVersion, match=r"dict_add needs the features of Oarlock 9\.9"):
        member().commands.admit(call, 1)
