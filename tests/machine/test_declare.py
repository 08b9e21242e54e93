"""Declaring commands and queries, checking their arguments, and storing them."""

import datetime
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.errors import IncompatibleCode, UsageError
from oarlock.machine import Command, StateMachine, command, query
from oarlock.machine.adapter import MachineAdapter
from oarlock.machine.values.calls import encode_call, encode_in_session, run_query

if TYPE_CHECKING:
    from fractions import Fraction as OnlyForTheTypeChecker


class Item(msgspec.Struct):
    name: str
    count: int = 1


class Shop(StateMachine):
    def __init__(self) -> None:
        self.items: list[Item] = []
        self.calls: list[tuple[Any, ...]] = []

    @command
    def order(self, name: str, count: int = 1, note: str = "none") -> int:
        self.calls.append((name, count, note))
        return count

    @command
    def stock(self, items: list[Item]) -> list[Item]:
        self.items.extend(items)
        return self.items

    @command
    def weigh(self, grams: float, when: datetime.datetime) -> str:
        return f"{type(grams).__name__} {when.year}"

    @command
    def anything(self, value) -> Any:  # type: ignore[no-untyped-def]
        return value

    @query
    def all_items(self) -> list[Item]:
        return self.items

    @query
    def named(self, name: str) -> Item | None:
        return next((item for item in self.items if item.name == name), None)

    def plain(self) -> None: ...


def run(machine: StateMachine, function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Encode a command and apply it, as the member that proposes it does."""
    data = encode_call(function, args, kwargs)
    [result] = MachineAdapter(machine).apply([Command(1, 1, data, request=True)], 1)
    return result


def test_methods_receive_arguments_of_the_annotated_types() -> None:
    shop = Shop()
    assert run(shop, Shop.stock, [Item("a", 2)]) == [Item("a", 2)]
    assert isinstance(shop.items[0], Item)
    assert run(shop, Shop.weigh, 3, datetime.datetime(2020, 1, 1)) == "float 2020"


@pytest.mark.parametrize(
    ("args", "kwargs", "expected"),
    [
        (("a",), {}, ("a", 1, "none")),
        (("a", 2), {}, ("a", 2, "none")),
        (("a", 2, "n"), {}, ("a", 2, "n")),
        (("a",), {"note": "n"}, ("a", 1, "n")),
        ((), {"note": "n", "name": "a"}, ("a", 1, "n")),
        ((), {"count": 3, "name": "a"}, ("a", 3, "none")),
    ],
)
def test_keyword_arguments_reach_their_parameters(
    args: tuple[Any, ...], kwargs: dict[str, Any], expected: tuple[Any, ...]
) -> None:
    """Arguments are stored by position, so the defaults before a keyword argument are stored, too."""
    shop = Shop()
    run(shop, Shop.order, *args, **kwargs)
    assert shop.calls == [expected]


@pytest.mark.slow
@given(
    st.recursive(
        st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.text() | st.binary(),
        lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner),
        max_leaves=10,
    )
)
def test_methods_receive_arguments_unchanged(value: Any) -> None:
    assert run(Shop(), Shop.anything, value) == value


@pytest.mark.parametrize(
    ("args", "complaint"),
    [
        ((), "missing a required argument: 'name'"),
        (("a", 1, "n", 4), "too many positional arguments"),
        ((1,), "Expected `str`, got `int`"),
        (("a", True), "Expected `int`, got `bool`"),
        (("a", "1"), "Expected `int`, got `str`"),
        (("a", 1 << 64), "serialize ints"),
        (("\ud800",), "surrogates"),
        ((object(),), "object cannot be stored: use plain data"),
    ],
)
def test_a_wrong_argument_is_refused_before_the_command_is_submitted(
    args: tuple[Any, ...], complaint: str
) -> None:
    with pytest.raises(UsageError, match=f"order.*{complaint}"):
        encode_call(Shop.order, args, {})


def test_a_recursive_argument_is_refused() -> None:
    endless: list[Any] = []
    endless.append(endless)
    with pytest.raises(UsageError, match="nested more than 200 levels"):
        encode_call(Shop.anything, (endless,), {})


def test_only_commands_can_be_submitted_and_only_queries_run() -> None:
    no_commands: list[Any] = [Shop.all_items, Shop.plain, print, None]
    for function in no_commands:
        with pytest.raises(UsageError, match="is not a command"):
            encode_call(function, (), {})
    no_queries: list[Any] = [Shop.order, Shop.plain, print, None]
    for function in no_queries:
        with pytest.raises(UsageError, match="is not a query"):
            run_query(Shop(), function, (), {})


def test_results_are_copies_of_the_state() -> None:
    shop = Shop()
    run(shop, Shop.stock, [Item("a")]).clear()
    run_query(shop, Shop.all_items, (), {}).clear()
    run_query(shop, Shop.named, ("a",), {}).count = 99
    assert shop.items == [Item("a", 1)]


def test_arguments_of_queries_are_checked() -> None:
    with pytest.raises(UsageError, match=r"named.*missing"):
        run_query(Shop(), Shop.named, (), {})
    with pytest.raises(
        UsageError, match=r"Shop.named: argument name does not match: Expected `str`, got `int`"
    ):
        run_query(Shop(), Shop.named, (5,), {})


def test_a_result_that_does_not_match_its_annotation_is_an_error() -> None:
    class Machine(StateMachine):
        result: Any = None

        @query
        def number(self) -> int:
            return self.result  # type: ignore[no-any-return]

        @query
        def perhaps(self) -> float | None:
            return self.result  # type: ignore[no-any-return]

        @query
        def anything(self):  # type: ignore[no-untyped-def]
            return self.result

    machine = Machine()
    assert run_query(machine, Machine.perhaps, (), {}) is None
    assert run_query(machine, Machine.anything, (), {}) is None
    with pytest.raises(UsageError, match=r"number ran, but .* Expected `int`, got `None`"):
        run_query(machine, Machine.number, (), {})
    machine.result = "text"
    assert run_query(machine, Machine.anything, (), {}) == "text"
    with pytest.raises(UsageError, match=r"perhaps ran, but .* Expected `float \| null`, got `str`"):
        run_query(machine, Machine.perhaps, (), {})


def test_the_stored_form_of_a_command_never_changes() -> None:
    """If this test has to change, existing logs can no longer be read."""
    assert msgspec.msgpack.decode(encode_call(Shop.order, ("a",), {})) == ["order", ["a"]]
    assert msgspec.msgpack.decode(encode_call(Shop.order, ("a", 2), {})) == ["order", ["a", 2]]
    in_session = encode_in_session(encode_call(Shop.order, ("a",), {}, prefix="shop."), 9, serial=3, lowest=2)
    assert msgspec.msgpack.decode(in_session) == ["shop.order", ["a"], 9, 3, 2]
    place = {"session": 9, "serial": 3, "lowest": 2}
    assert encode_call(Shop.order, ("a",), {}, prefix="shop.", **place) == in_session


class TestDeclaration:
    """Mistakes in a class are refused when it is defined or first used, not when a command is applied."""

    @pytest.mark.parametrize("mark", [command, query])
    def test_async_methods_and_generators_are_refused(self, mark: Callable[[Any], Any]) -> None:
        async def coroutine(self: Any) -> None: ...

        async def async_generator(self: Any) -> Any:
            yield

        def generator(self: Any) -> Any:
            yield

        for function in (coroutine, async_generator, generator):
            with pytest.raises(UsageError, match=r"cannot be async|cannot yield"):
                mark(function)

    def test_only_methods_can_be_marked(self) -> None:
        for thing in (property(lambda self: 1), staticmethod(len), len, 1):
            with pytest.raises(UsageError, match="an ordinary method"):
                command(thing)  # type: ignore[type-var]

    def test_a_method_cannot_be_both_a_command_and_a_query(self) -> None:
        with pytest.raises(UsageError, match="either a command or a query"):
            query(command(lambda self: None))

    @pytest.mark.parametrize(("thing", "what"), [(Shop, "not the class Shop"), ({}, "not {}")])
    def test_other_objects_than_state_machines_are_refused(self, thing: Any, what: str) -> None:
        with pytest.raises(UsageError, match=what):
            MachineAdapter(thing)

    @pytest.mark.parametrize("mark", [command, query])
    def test_variable_parameters_are_refused(self, mark: Callable[[Any], Any]) -> None:
        class Machine(StateMachine):
            @mark
            def many(self, *values: int) -> None: ...

        with pytest.raises(UsageError, match=r"parameter values cannot have \* or \*\*"):
            MachineAdapter(Machine())

    def test_a_type_that_cannot_be_stored_is_refused(self) -> None:
        class Machine(StateMachine):
            @command
            def call(self, back: int | list[int] | tuple[int, ...]) -> None: ...

        with pytest.raises(UsageError, match=r"call: a type in its annotations cannot be stored"):
            MachineAdapter(Machine())

    def test_an_annotation_that_does_not_exist_at_run_time_is_refused(self) -> None:
        class Machine(StateMachine):
            @command
            def halve(self, whole: OnlyForTheTypeChecker) -> None: ...

        with pytest.raises(UsageError, match="halve: name 'OnlyForTheTypeChecker' is not defined"):
            MachineAdapter(Machine())

    def test_a_second_name_for_a_command_is_refused(self) -> None:
        class Machine(StateMachine):
            @command
            def old(self) -> None: ...

            new = old

        with pytest.raises(UsageError, match="a command can have only one name: old"):
            MachineAdapter(Machine())

    @pytest.mark.parametrize("other", [lambda function: function, query])
    def test_an_override_of_a_command_must_be_a_command(self, other: Callable[[Any], Any]) -> None:
        class Base(StateMachine):
            @command
            def act(self) -> str:
                return "base"

        class Changed(Base):
            @other
            def act(self) -> str:
                return "changed"

        with pytest.raises(UsageError, match="act is a command in one class and not in another"):
            MachineAdapter(Changed())

    def test_an_override_replaces_a_command(self) -> None:
        class Base(StateMachine):
            @command
            def act(self) -> str:
                return "base"

        class Changed(Base):
            @command
            def act(self) -> str:
                return f"changed {super().act()}"

        assert run(Changed(), Base.act) == "changed base"


def test_old_commands_work_after_a_parameter_with_a_default_was_added() -> None:
    class Old(StateMachine):
        @command
        def act(self, one: int) -> int:
            return one

    class New(StateMachine):
        @command
        def act(self, one: int, two: int = 20) -> int:
            return one + two

    class Narrowed(StateMachine):
        @command
        def act(self) -> int:
            return 0

    old = encode_call(Old.act, (1,), {})
    assert MachineAdapter(New()).apply([Command(1, 1, old)], 1) == [21]
    with pytest.raises(IncompatibleCode, match="act takes 0 to 0 arguments, but 1 were given"):
        MachineAdapter(Narrowed()).apply([Command(1, 1, old)], 1)


def test_a_text_exempts_no_command() -> None:
    with pytest.raises(UsageError, match="must be True or False"):
        command(unsafe_skip_determinism_check="false")
