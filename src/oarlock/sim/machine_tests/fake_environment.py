"""Gives each replica under test its own clock, random numbers and process ID, to expose nondeterminism.

Simulated replicas share one process, so without this module they would all see the same time, random numbers
and process ID. While the user's state machine runs, this module gives each replica its own fake environment.
A command that depends on the environment therefore gives different results on different replicas, which fails
the test.

- The clock (`time`, `datetime.now` and the like) follows virtual time, so a seed always produces the same
  run. The replicas' clocks differ by more than a day.
- The `random` module's generator has a separate state for each replica.
- Each replica has its own process ID and host name.
- `os.urandom`, `uuid`, `secrets` and `id()` keep their real results, which differ between replicas anyway.

This module records which nondeterministic functions the user's code calls, so that a report of divergence can
name the likely cause. Threads other than the simulation's thread see the real environment.

The nondeterministic functions are patched in the standard library, and in the user's own modules that import
them by name (``from time import time``). Any other module that has imported a patched function by name keeps
the real function.

`date` and `datetime` are patched in place, for all modules. A fake subclass would not do: user code also
names these types in annotations and type arguments, as in ``Queue[date]()``, where their identity matters.
"""

import builtins
import ctypes
import datetime
import gc
import os
import random
import socket
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import ModuleType
from typing import Any

_DAY = 86_400.0
_EPOCH = 1_700_000_000.0
"""Start of the simulation's clock as the user's code sees it: a day in 2023."""


class FakeEnvironment:
    """The clock, random numbers, process ID and host name that one tested replica sees.

    Args:
        number: the replica's number, which determines its environment.
        clock: returns the seconds since the start of the simulation.
        modules: the user's own modules, in which imported names are replaced.
    """

    def __init__(self, number: int, clock: Callable[[], float], modules: tuple[str, ...] = ()) -> None:
        self.used: dict[str, None] = {}
        """The faked functions that the user's code has called since the last `forget`, in order."""
        self._number = number
        self._clock = clock
        self._random = random.Random(f"replica {number}").getstate()
        self._modules = modules
        self._thread = 0
        """ID of the thread that currently runs with this fake environment."""
        self._changes = self._plan(modules)

    def forget(self) -> None:
        self.used.clear()

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Run the `with` block in this environment."""
        if self._thread:
            yield
            return
        self._thread = threading.get_ident()
        for namespace, name, inside, _ in self._changes:
            namespace[name] = inside
        _forget_date_methods()
        try:
            with self.own_random_numbers():
                yield
        finally:
            for namespace, name, _, before in self._changes:
                namespace[name] = before
            _forget_date_methods()
            self._thread = 0

    @contextmanager
    def own_random_numbers(self) -> Iterator[None]:
        """Run the `with` block with this environment's state of the `random` module."""
        outside = random.getstate()
        random.setstate(self._random)
        try:
            yield
        finally:
            state = random.getstate()
            random.setstate(outside)
            if state != self._random:
                self.used["random numbers"] = None
                self._random = state

    # ---- Patches

    def _plan(self, modules: tuple[str, ...]) -> list[tuple[dict[str, Any], str, Any, Any]]:
        """Return the namespace, name, replacement and original of each patch."""
        replaced: dict[int, Any] = {}
        changes: list[tuple[dict[str, Any], str, Any, Any]] = []
        for owner, name, value in self._replacements():
            real = vars(owner)[name]
            replaced[id(real)] = value
            changes.append((_writable_namespace(owner), name, value, real))
        for user in modules:
            namespace = vars(sys.modules[user]) if user in sys.modules else {}
            for name, real in list(namespace.items()):
                if id(real) in replaced and not name.startswith("__"):
                    changes.append((namespace, name, replaced[id(real)], real))
        return changes

    def _replacements(self) -> Iterator[tuple[ModuleType | type, str, Any]]:
        number = self._number
        wall = self._recording("the clock", time.time, lambda: _EPOCH + self._clock() + 1.1 * _DAY * number)
        running = self._recording(
            "the clock", time.monotonic, lambda: 1000.0 + self._clock() + 777.7 * number
        )
        yield time, "time", wall
        yield time, "time_ns", lambda: int(wall() * 1e9)
        for name in ("monotonic", "perf_counter"):
            yield time, name, running
            yield time, name + "_ns", lambda: int(running() * 1e9)
        for name in ("localtime", "gmtime"):
            yield time, name, self._broken_down(getattr(time, name), wall)
        yield datetime.date, "today", classmethod(lambda cls: cls.fromtimestamp(wall()))  # also `datetime`'s
        yield datetime.datetime, "now", classmethod(lambda cls, tz=None: cls.fromtimestamp(wall(), tz))
        yield (
            datetime.datetime,
            "utcnow",
            classmethod(lambda cls: cls.fromtimestamp(wall(), datetime.UTC).replace(tzinfo=None)),
        )
        yield os, "getpid", self._recording("os.getpid()", os.getpid, lambda: 4000 + number)
        host = self._recording("socket.gethostname()", socket.gethostname, lambda: f"machine-{number}")
        yield socket, "gethostname", host
        for module, name in ((os, "urandom"), (uuid, "uuid1"), (uuid, "uuid4"), (builtins, "id")):
            real = getattr(module, name)
            yield module, name, self._recording(f"{module.__name__}.{name}()".removeprefix("builtins."), real)

    def _recording(
        self, what: str, real: Callable[..., Any], inside: Callable[..., Any] | None = None
    ) -> Callable[..., Any]:
        """Return a function that records calls by the user's code; other threads get the real function."""
        function = real if inside is None else inside

        def noted(*arguments: Any, **options: Any) -> Any:
            if threading.get_ident() != self._thread:
                return real(*arguments, **options)
            depth = 2 if sys._getframe(1).f_globals is globals() else 1
            if sys._getframe(depth).f_globals.get("__name__") in self._modules:
                self.used[what] = None
            return function(*arguments, **options)

        return noted

    def _broken_down(self, real: Callable[..., Any], wall: Callable[[], float]) -> Callable[..., Any]:
        return lambda seconds=None: real(wall() if seconds is None else seconds)


def _writable_namespace(owner: ModuleType | type) -> dict[str, Any]:
    """Return the dictionary of a module or a type. Built-in types refuse `setattr`, and show only a proxy."""
    namespace: dict[str, Any] = gc.get_referents(vars(owner))[0] if isinstance(owner, type) else vars(owner)
    return namespace


def _forget_date_methods() -> None:
    """Make Python drop its cached lookups on `date` and all subclasses, after their dictionaries changed."""
    ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyType_Modified", ctypes.pythonapi))(datetime.date)
