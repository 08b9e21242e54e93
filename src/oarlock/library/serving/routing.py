"""`Routing`: what serving a call needs to know about builds. A member without a build has none."""

from collections.abc import Awaitable, Callable
from enum import Enum, auto
from typing import Protocol

from oarlock.errors import Busy, OutcomeUnknown
from oarlock.library.builds.rules import may_repeat
from oarlock.library.changes import StateChange
from oarlock.library.serving.replies import Reply, Ticket
from oarlock.machine.values.calls import Call

type Attempt[T] = Callable[[float], Awaitable[T]]
"""Makes a request, given its timeout in seconds."""


class Detour(Enum):
    """What happens to a command that this member cannot propose now."""

    FORWARD = auto()
    WAIT = auto()


Route = int | Detour
"""The stamp with which this member proposes a command, or else the detour that it takes."""


def is_void(error: BaseException, name: str, stamp: int) -> bool:
    """Whether a command with a stamp has only failed because of another build, and can be submitted again."""
    if not isinstance(error, Busy | OutcomeUnknown) or error.code != "other_build":
        return False
    return may_repeat(name, stamp, outcome_unknown=error.outcome_unknown)


class Routing(Protocol):
    """Runs each call on this member if its build is in force, and forwards it otherwise."""

    direct: int | None
    """The stamp with which a command can be proposed here without asking `route_of`, if any.

    It may be out of date, which only makes that command void.
    """
    in_flight: int
    """The number of commands that later ones must not overtake on another route."""

    @property
    def obstacle(self) -> Callable[[], str]:
        """Returns why a call may have timed out."""

    @property
    def index(self) -> int:
        """The highest log index that a caller of this member may have seen."""

    @property
    def is_in_force(self) -> bool:
        """Whether this member's build is in force, so that it only forwards reads until it has caught up."""

    @property
    def is_local(self) -> bool:
        """Whether reads use this member's state, which has to include what forwarded calls have seen."""

    @property
    def is_probably_local(self) -> bool:
        """Whether a query may be tried here before `read`. Its outcome only counts if `is_local` follows."""

    def check_migrated(self) -> None:
        """Raise `Busy` if this member's queries would meet a state that its build has yet to migrate."""

    async def wait_for_first_build(self, deadline: float) -> None: ...

    def route_of(self, ticket: Ticket) -> Route:
        """Raises `Busy` or `Stopped` if the command has none."""

    def depart(
        self, ticket: Ticket, call: Call, entry: bytes, stamp: int, repeat: Callable[[Ticket], None]
    ) -> tuple[Call, bytes, Reply]:
        """Stamp a command that is about to be proposed here, and return it with the reply to use."""

    def forward(self, ticket: Ticket) -> None:
        """Have a member with the build in force execute a command, at most once. Raises `Busy`."""

    async def read[T](self, here: Attempt[T], elsewhere: Attempt[T], timeout: float, spent: float = 0.0) -> T:
        """Make a request without effects on this member or on another, and again if that choice changes.

        Args:
            spent: How much of the timeout an earlier attempt has taken.
        """

    async def forward_query(
        self, call: bytes, max_staleness: float, timeout: float, may_block: bool = False
    ) -> bytes: ...

    async def forward_wait(
        self, call: bytes, known: bytes, rationed: bool, timeout: float
    ) -> bytes | None: ...

    async def forward_barrier(self, timeout: float) -> None:
        """Raise `index` to the cluster's commit index."""

    async def forward_next_change(self, after: int, timeout: float) -> StateChange | None: ...
