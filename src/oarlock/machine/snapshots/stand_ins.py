"""`StandIn`: takes the place of a connection or a callback in a trial restore."""

import inspect
from collections.abc import Iterator
from typing import Any

_USES_MAX = 10_000


class Endless(BaseException):
    """Ends a trial restore that waits for a stand-in. The application's `except Exception` lets it pass."""


class Trial:
    """Creates the stand-ins of one trial restore, and limits their use.

    Args:
        items: An upper bound on the items of the state, because `restore` may call a connection for each.
        first_answer: What the first test of a stand-in's result gives. The answers alternate, so that a loop
            such as ``while outbox.qsize()`` or ``while not outbox.empty()`` ends.

    Attributes:
        connections: The real objects, by the ID of their stand-in.
        result: What any stand-in returns.
    """

    def __init__(self, items: int = 0, *, first_answer: bool = True) -> None:
        self._uses_left, self._answer = _USES_MAX + 8 * items, not first_answer
        self.was_asked = False
        self.connections: dict[int, Any] = {}
        self.result = StandIn(self)
        self._stand_ins: list[StandIn] = []

    def stand_in_for(self, connection: Any) -> StandIn:
        self._stand_ins.append(stand_in := StandIn(self))
        self.connections[id(stand_in)] = connection
        return stand_in

    def use(self) -> None:
        self._uses_left -= 1
        if self._uses_left < 0:
            raise Endless

    def answer(self) -> bool:
        self.was_asked, self._answer = True, not self._answer
        return self._answer


class StandIn:
    """Ignores all calls, and has no items."""

    __slots__ = ("__trial__",)
    __trial__: Trial

    def __init__(self, trial: Trial) -> None:
        object.__setattr__(self, "__trial__", trial)

    def _absorb(self, *arguments: Any, **keywords: Any) -> StandIn:
        self.__trial__.use()
        return self.__trial__.result

    __call__ = __getitem__ = __enter__ = __lt__ = __le__ = __gt__ = __ge__ = _absorb
    __add__ = __radd__ = __sub__ = __rsub__ = __mul__ = __rmul__ = __truediv__ = __rtruediv__ = _absorb

    def __getattr__(self, name: str) -> StandIn:
        if name[:2] == "__":  # Whoever inspects this object finds nothing in it.
            raise AttributeError(name)
        return self._absorb()

    def __deepcopy__(self, copies: Any) -> StandIn:
        return self

    def _ignore(self, *arguments: Any) -> None:
        self.__trial__.use()

    __setattr__ = __delattr__ = __setitem__ = __delitem__ = __exit__ = _ignore

    def _zero(self) -> int:
        self.__trial__.use()
        return 0

    __len__ = __index__ = _zero

    def __iter__(self) -> Iterator[Any]:
        self.__trial__.use()
        return iter(())

    def __bool__(self) -> bool:
        self.__trial__.use()
        return self is not self.__trial__.result or self.__trial__.answer()

    def __eq__(self, other: object) -> bool:
        return bool(self.__trial__.result) if type(other) is int else self is other

    __hash__ = object.__hash__

    def __format__(self, specification: str) -> str:
        return ""

    def get_nowait(self) -> None:
        """End a loop that drains a queue, with the exception that the queue's own module defines."""
        self.__trial__.use()
        for base in type(self.__trial__.connections.get(id(self))).__mro__:
            module = inspect.getmodule(base)
            if empty := getattr(module, "Empty", None) or getattr(module, "QueueEmpty", None):
                raise empty
