"""What a class declares about its versions, and what an adapter makes of it."""

import dataclasses
from typing import Any

import msgspec
import pydantic
import pytest

import oarlock
from oarlock import CommandFailed, IncompatibleCode, StateMachine, UsageError, WrongVersion, command, upgrade
from oarlock.machine import Command, at_version
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import encode_call
from oarlock.machine.versions import encode_switch, mark_of


class Old(StateMachine):
    def __init__(self) -> None:
        self.seen: list[str] = []

    @command
    def note(self, text: str) -> int:
        self.seen.append(text)
        return oarlock.machine_version()

    def snapshot(self) -> list[str]:
        return self.seen

    def restore(self, seen: list[str]) -> None:
        self.seen = seen


class New(Old, version=3, retired={"note": 3}):
    @upgrade(to=3)
    def also(self) -> None:
        self.seen.append(f"also at {oarlock.machine_version()}")

    @upgrade(to=2)
    def first(self) -> None:
        self.seen.append(f"first at {oarlock.machine_version()}")


NOTE = encode_call(Old.note, ("x",), {})


def apply(adapter: MachineAdapter, *calls: bytes) -> list[Any]:
    first = adapter.applied_index + 1
    return adapter.apply(
        [Command(first + n, 1, each, True) for n, each in enumerate(calls)], first + len(calls) - 1
    )


def copy(source: MachineAdapter, machine: StateMachine) -> MachineAdapter:
    target = MachineAdapter(machine)
    target.install(target.prepare(source.capture().chunks()), source.applied_index)
    return target


def test_upgrades_run_once_and_in_order() -> None:
    adapter = MachineAdapter(machine := New())
    assert apply(adapter, NOTE, encode_switch(3), encode_switch(3), encode_switch(2)) == [1, 3, 3, 3]
    assert machine.seen == ["x", "first at 2", "also at 3"]


def test_a_snapshot_has_the_version_and_older_code_refuses_it() -> None:
    adapter = MachineAdapter(New())
    assert copy(adapter, Old()).version == 1
    apply(adapter, encode_switch(2))
    assert apply(copy(adapter, New()), NOTE) == [2]
    with pytest.raises(IncompatibleCode, match="version 2 of Old, but this code has version 1"):
        copy(adapter, Old())
    with pytest.raises(IncompatibleCode, match="switched to version 2 of Old at index 1"):
        apply(MachineAdapter(Old()), encode_switch(2))


def test_a_retired_command_that_was_logged_after_the_switch_fails() -> None:
    adapter = MachineAdapter(machine := New())
    *_, failure = apply(adapter, encode_switch(3), NOTE)
    assert isinstance(failure, CommandFailed)
    assert "x" not in machine.seen
    with pytest.raises(WrongVersion, match="retired"):
        adapter.commands.admit(NOTE, adapter.version)


def test_no_caller_can_log_a_switch() -> None:
    with pytest.raises(UsageError, match="has no command"):
        MachineAdapter(New()).commands.admit(encode_switch(2), 1)


def test_a_failed_upgrade_is_not_a_result() -> None:
    class Broken(Old, version=2):
        @upgrade(to=2)
        def migrate(self) -> None:
            raise KeyError("limit")

    with pytest.raises(IncompatibleCode, match=r"upgrade .*migrate failed at index 1: KeyError"):
        apply(MachineAdapter(Broken()), encode_switch(2))


def test_only_the_marked_entry_is_skipped_and_never_an_unknown_command() -> None:
    unknown = msgspec.msgpack.encode(["bonus", []])

    class Skipping(Old, skip=[mark_of(1, NOTE), mark_of(2, b"another"), mark_of(3, unknown)]):
        pass

    adapter = MachineAdapter(Skipping())
    skipped, result = apply(adapter, NOTE, NOTE)
    assert (type(skipped), result) == (CommandFailed, 1)
    with pytest.raises(IncompatibleCode):
        apply(adapter, unknown)


def test_a_unit_test_sets_the_version() -> None:
    with at_version(2):
        assert Old().note("x") == 2
    with pytest.raises(UsageError, match="at_version"):
        Old().note("x")


@pytest.mark.parametrize(
    ("keywords", "mark", "message"),
    [
        ({"version": "2"}, {}, "positive integer"),
        ({"version": 0}, {}, "positive integer"),
        ({}, {"since": 2}, "add version=2"),
        ({"version": 2}, {"since": {"fee": 2}}, "not one of its parameters"),
        ({}, {"was": "note"}, "two commands have or had the name"),
        ({"retired": ["note"]}, {}, "with its version"),
        ({"retired": {"note": 2}}, {}, "add version=2"),
        ({"skip": [12]}, {}, "index and checksum"),
    ],
)
def test_a_wrong_declaration_is_explained(keywords: Any, mark: Any, message: str) -> None:
    def declare() -> None:
        class Wrong(Old, **keywords):
            @command(**mark)
            def act(self) -> None: ...

        MachineAdapter(Wrong())

    with pytest.raises(UsageError, match=message):
        declare()


# ---- Fields


def shapes(**fields: Any) -> list[Any]:
    """Return a class with these fields and defaults, in each way to define one."""
    specs = [(name, type(default), default) for name, default in fields.items()]
    return [
        dataclasses.make_dataclass("Item", specs),
        msgspec.defstruct("Item", specs),
        msgspec.defstruct("Item", specs, array_like=True, tag=True),
        pydantic.create_model("Item", **{name: (kind, default) for name, kind, default in specs}),
    ]


def holder(item: Any, version: int = 1) -> Any:
    """Return a state machine with items of this class, deep in its argument and its state."""

    def put(self: Any, items: Any) -> None:
        self.items = items

    def restore(self: Any, items: Any) -> None:
        self.items = items

    put.__annotations__ = restore.__annotations__ = {"items": dict[str, list[item | None]]}
    methods = {"items": {}, "put": command(put), "restore": restore, "snapshot": lambda self: self.items}
    return type("Holder", (StateMachine,), methods, version=version)()


@pytest.mark.slow
@pytest.mark.parametrize(("old", "new"), list(zip(shapes(name=""), shapes(name="", email=""), strict=True)))
@pytest.mark.parametrize(
    ("version", "email", "passes"), [(1, "", True), (1, "a@b", False), (2, "", True), (2, "a@b", False)]
)
def test_old_code_only_drops_a_field_with_its_default(
    old: Any, new: Any, version: int, email: str, passes: bool
) -> None:
    source = MachineAdapter(machine := holder(new, version))
    source.extensions.enable()
    call = encode_call(type(machine).put, ({"a": [None, new(name="ann", email=email)]},), {})
    apply(source, call := source.commands.admit(call, 1))
    for attempt in (lambda: apply(MachineAdapter(holder(old)), call), lambda: copy(source, holder(old))):
        if passes:
            attempt()
        else:
            with pytest.raises(IncompatibleCode, match=r"field.* '(email|#2)'"):
                attempt()


def test_surplus_keys_of_a_caller_are_refused() -> None:
    machine = holder(shapes(name="")[0])
    with pytest.raises(UsageError, match="Item has no such field"):
        encode_call(type(machine).put, ({"a": [{"name": "ann", "age": 3}]},), {})


def test_surplus_keys_of_a_logged_call_are_still_ignored() -> None:
    adapter = MachineAdapter(machine := holder(shapes(name="")[0]))
    apply(adapter, msgspec.msgpack.encode(("put", [{"a": [{"name": "ann", "age": 3}]}])))
    assert machine.items["a"][0].name == "ann"


def test_a_key_of_the_snapshot_is_not_dropped_either() -> None:
    class Before(StateMachine):
        def snapshot(self) -> dict[str, int]:
            return {"count": 0}

        def restore(self, state: dict[str, int]) -> None: ...

    class After(Before):
        def snapshot(self) -> dict[str, int]:
            return {"count": 0, "limit": 5}

    with pytest.raises(IncompatibleCode, match="'limit'"):
        copy(MachineAdapter(After()), Before())
