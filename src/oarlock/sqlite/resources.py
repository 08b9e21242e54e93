"""`Resources`: closes connections and deletes files once, even if their owner is merely dropped."""

import weakref
from contextlib import ExitStack
from os import getpid  # `storm` replaces the attribute of the module.


class Resources:
    """Holds an exit stack until it is taken or released, or this object is collected. Thread-safe.

    Args:
        at_exit: Whether to release it when the process exits. A member may still be running then.
    """

    def __init__(self, stack: ExitStack, *, at_exit: bool = False) -> None:
        self._stack, self._process = stack, getpid()
        self._finalizer = weakref.finalize(self, _close, stack, self._process)
        self._finalizer.atexit = at_exit

    @property
    def are_held(self) -> bool:
        return self._finalizer.alive

    def take(self) -> ExitStack | None:
        """Return the stack to the first caller, which has to close it."""
        return self._stack if self._finalizer.detach() else None

    def release(self) -> None:
        if (stack := self.take()) is not None:
            _close(stack, self._process)


def _close(stack: ExitStack, process: int) -> None:
    if getpid() == process:  # A forked child must leave its parent's files alone.
        stack.close()
