"""A state machine with every battery, each command of which calls one command of one battery."""

import inspect
from collections.abc import Callable
from typing import Any

import oarlock
from oarlock.batteries import Counter, Dict, List, Locks, Parts, PriorityQueue, Queue, Set
from oarlock.machine.declare import commands_of, queries_of
from oarlock.machine.parts import parts_of
from oarlock.machine.values.generics import hints_of


class Everything(Parts):
    def __init__(self) -> None:
        self.stock = Dict[str, int]()
        self.names = Set[str]()
        self.lines = List[str]()
        self.visits = Counter[str]()
        self.orders = Queue[str]()
        self.jobs = PriorityQueue[str]()
        self.locks = Locks()


def forward(part: str, method: Callable[..., Any], battery: oarlock.StateMachine) -> Callable[..., Any]:
    """Return a method of the whole machine that calls this one of a part."""

    def call(self: Any, *args: Any) -> Any:
        return getattr(getattr(self, part), method.__name__)(*args)

    call.__name__ = f"{part}_{method.__name__}"
    call.__signature__ = inspect.signature(method)
    call.__annotations__ = hints_of(method, battery)
    return call


for part, battery in parts_of(Everything()).items():
    for method in commands_of(type(battery)).values():
        made = forward(part, method, battery)
        setattr(Everything, made.__name__, oarlock.command(made))
    for method in queries_of(type(battery)):
        made = forward(part, method, battery)
        setattr(Everything, made.__name__, oarlock.query(made))
