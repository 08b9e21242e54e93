"""Which context variables belong to the application."""

from collections.abc import Callable
from contextvars import ContextVar

from werkzeug.local import LocalProxy

from oarlock.library.context.holders import variables_held_by
from oarlock.machine.analysis.contents import Program


class Holder:
    shared: ContextVar[int] = ContextVar("held by a class")

    def __init__(self) -> None:
        self.own: dict[str, ContextVar[int]] = {"a": ContextVar("held by an object")}


def reader(variable: ContextVar[int]) -> Callable[[], int]:
    return lambda: variable.get(0)


GLOBAL: ContextVar[int] = ContextVar("held by a module")
HOLDERS = Holder(), reader(ContextVar("held by a closure")), ContextVar("held by a method").get
PROXY = LocalProxy(ContextVar("held by a library"))


def test_a_variable_belongs_to_the_application_unless_only_a_library_holds_it() -> None:
    names = {each.name for each in variables_held_by(Program([Holder])) if each.name.startswith("held by ")}
    expected = ("a module", "a class", "an object", "a closure", "a method")
    assert names == {f"held by {each}" for each in expected}
