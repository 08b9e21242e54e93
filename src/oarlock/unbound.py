"""`unbound`: the first value of a callback that cannot be passed to its object's constructor.

Parts get their collaborators when they are built. If two parts need each other, one of them has to get the
other later. Until then, a call is a bug, and must not pass in silence.
"""

from collections.abc import Callable
from typing import NoReturn

from oarlock.errors import InvariantViolated


def unbound(what: str) -> Callable[..., NoReturn]:
    """Return a function that raises `InvariantViolated`, and names the callback that was not bound."""

    def fail(*arguments: object, **keywords: object) -> NoReturn:
        raise InvariantViolated(f"{what} was called before it was bound")

    return fail
