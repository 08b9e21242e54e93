"""`Loans`: lets a command go on changing an object that it has stored in a battery.

In ``account = self.accounts[who] = Account()``, the battery holds that very object until the command ends.
It then keeps a copy, because its snapshots copy and encode each item on its own, and so could not preserve
an object that is shared.
"""

from collections.abc import Callable
from contextvars import ContextVar
from copy import deepcopy
from functools import lru_cache, wraps
from typing import Any, Protocol

from oarlock.machine.clock import running_extensions
from oarlock.machine.encoding.atoms import ATOMS
from oarlock.machine.encoding.copying import deep_copy
from oarlock.machine.encoding.details import Details, details_of, with_details
from oarlock.machine.encoding.exactness import Exactness
from oarlock.machine.encoding.pydantic_models import encode_value
from oarlock.machine.encoding.type_tree import Kind, tree_of
from oarlock.machine.levels import Since


class Holder(Protocol):
    def __oarlock_swap__(self, place: Any, item: Any, new: Any) -> bool:
        """Replace an item that was at `place`. Return False if the battery no longer holds it."""


class Loans:
    """The objects that the running command has stored in batteries.

    Args:
        enabled: Returns whether batteries hold the objects themselves. Entries of 0.2 have stored copies.

    Attributes:
        stored: The arguments of each `lend`, with the encoded item. `settle` is due when the command ends.
        read: The battery, place and item of the latest read of a mutable item.
        direct: Whether the command is a battery's own, whose arguments nothing else refers to.
    """

    def __init__(self, enabled: Callable[[], bool] = lambda: True) -> None:
        self.stored: list[tuple[Holder, Any, Any, Any, bytes | None]] = []
        self.read: tuple[Holder, Any, Any] | None = None
        self.enabled = enabled
        self.direct = False

    def lend[T](self, holder: Holder, place: Any, item: T, copy: T) -> T:
        """Return the object that a battery has to store, given an item and its decoded copy."""
        self.stored.append((holder, place, item, copy, _encoded(item)))
        return item if self.enabled() else copy

    def settle(self) -> str:
        """Give the batteries their copies. Return how the outcome differs from plain Python's, or ""."""
        problem, enabled = "", self.enabled()
        held: set[int] = set()
        while self.stored:
            holder, place, item, copy, encoded = self.stored.pop()
            if not enabled:
                if encoded != _encoded(item) and holder.__oarlock_swap__(place, copy, copy):
                    problem = _COPIED.format(type(item).__name__)
            elif holder.__oarlock_swap__(place, item, _copy(item, copy, encoded)):
                if id(item) in held and type(item).__hash__ is None:
                    problem = _SHARED.format(type(item).__name__)
                held.add(id(item))
        if self.read is not None:
            holder, place, item = self.read
            if (
                id(item) in held
                and type(item).__hash__ is None
                and holder.__oarlock_swap__(place, item, item)
            ):
                problem = _SHARED.format(type(item).__name__)
        return problem


_COPIED = (
    "changes an object of the class {} after storing it, and in this entry of Oarlock 0.2, the battery "
    "keeps the earlier value. In new commands, it sees such changes: if it must not, store a copy first"
)
_SHARED = (
    "stores one object of the class {} in two places of batteries, which are separate copies from then on: "
    "store its key in one of them, or an explicit copy"
)
current_loans: ContextVar[Loans | None] = ContextVar("oarlock_loans", default=None)


def _copy(item: Any, decoded: Any, encoded: bytes | None) -> Any:
    """Return a copy of an item, given its encoding and decoded copy from the time when it was stored."""
    own = getattr(item, "__dict__", None) if hasattr(item, "__dataclass_fields__") else None
    if own and type(item) is type(decoded) and ATOMS.issuperset(classes := [*map(type, own.values())]):
        theirs = vars(decoded)
        if own == theirs and classes == [*map(type, map(theirs.get, own))]:
            return decoded  # the most common case
    extensions = running_extensions()
    as_0_3 = extensions is not None and extensions.level < Since.EXACT_DETAILS  # compat-data: 0.3
    if encoded is not None and encoded == _encoded(item) and not hasattr(item, "__post_init__"):
        return with_details(decoded, _details(item, decoded), as_0_3=as_0_3)
    try:
        return deepcopy(item) if as_0_3 else deep_copy(item)
    except TypeError, ValueError:  # the next snapshot reports it
        return item


def _details(item: Any, decoded: Any) -> Details | None:
    exactness = _exactness_of(item.__class__) if type(item) is type(decoded) else None
    proof = None if exactness is None else exactness.prove(item)
    return details_of(item, decoded) if proof is None else proof.details


@lru_cache(maxsize=4096)
def _exactness_of(cls: type) -> Exactness | None:
    """Return the pass for a record, unless a battery's annotation may give its fields other types."""
    try:
        tree = tree_of(cls)
    except Exception:  # Evaluating the annotations of a subclass can raise anything.
        return None
    return Exactness(tree) if tree.kind is Kind.RECORD and not getattr(cls, "__parameters__", ()) else None


def _encoded(item: Any) -> bytes | None:
    try:
        return encode_value(item)
    except MemoryError:
        raise
    except Exception:  # the next snapshot reports it
        return None


def with_loans(command: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a command for calls without a replica, so that a unit test sees what a member would do."""

    @wraps(command)
    def call(*args: Any, **kwargs: Any) -> Any:
        before = current_loans.set(loans := Loans())
        try:
            return command(*args, **kwargs)
        finally:
            loans.settle()
            current_loans.reset(before)

    return call
