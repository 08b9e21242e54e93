"""State machine versions: the version that a class declares, and the cluster's current version.

A cluster starts at version 1. A log entry switches the cluster to a higher version, so all members switch at
the same index. The version switch is proposed only once every member's code supports the version
(`oarlock.library.versions.rollout`), or together with a build (`oarlock.library.deployment.switch`). A new
cluster switches before its first command.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextvars import ContextVar
from zlib import crc32

import msgspec

from oarlock.errors import IncompatibleCode, UsageError
from oarlock.machine.blocks import block

BUILT_IN = "oarlock/"
"""The prefix of the built-in commands. The prefix cannot collide with a method or attribute name."""
SWITCH = "machine/switch"
"""The command that switches the version. Its name cannot clash with a method name."""
_DECLARED = "__oarlock_declared__"
VERSION_MAX = 2**31


class NewerVersion(IncompatibleCode):
    """The cluster has switched to a state machine version that is newer than this member's code."""


class VersionDeclaration(msgspec.Struct, frozen=True):
    """The keywords in the class statement of a state machine: see `StateMachine`."""

    version: int = 1
    retired: dict[str, int] = {}
    skip: frozenset[str] = frozenset()
    caches: frozenset[str] = frozenset()

    def retired_at(self, version: int) -> list[str]:
        """Return the names that are retired at a version of the cluster."""
        return [name for name in self.retired if self.is_retired(name, version)]

    def is_retired(self, name: str, version: int) -> bool:
        """Whether a command, field or nested state machine is retired (removed) as of a version.

        Retiring a nested state machine also retires its commands.
        """
        names = (name, name.partition(".")[0])
        return any(self.retired.get(each, version + 1) <= version for each in names)


def declared_by(machine: type) -> VersionDeclaration:
    """Return the keywords of a state machine's class statement."""
    return getattr(machine, _DECLARED, VersionDeclaration())


def declare(
    machine: type,
    version: int | None,
    retired: Mapping[str, int] | None,
    skip: Iterable[str] | None,
    caches: Iterable[str],
) -> None:
    """Check and store the keywords of a class statement. Raises `UsageError`."""
    inherited, label = declared_by(machine), machine.__qualname__
    version = inherited.version if version is None else check_version(version, f"{label}: version")
    if not isinstance(retired or {}, Mapping):
        raise UsageError(f'{label}: give each retired name with its version, as in retired={{"old": 2}}')
    for name, since in (retired or {}).items():
        check_version(since, f"{label}: retired[{name!r}]", highest=version)
    marks = [skip] if isinstance(skip, str) else list(skip or ())
    for mark in marks:
        if not (isinstance(mark, str) and re.fullmatch(r"[0-9]+:[0-9a-f]{8}", mark)):
            raise UsageError(
                f"{label}: skip={mark!r}: name the entry as `oarlock inspect` or the member's log does, with "
                'its index and checksum, for example "1234:0a1b2c3d"'
            )
    names = [caches] if isinstance(caches, str) else list(caches)
    if not all(isinstance(name, str) and name.isidentifier() for name in names):
        raise UsageError(f'{label}: give the caches as names of attributes, as in caches=["_totals"]')
    names += [f"_{machine.__name__.lstrip('_')}{name}" for name in names if name.startswith("__")]
    found = VersionDeclaration(
        version,
        {**inherited.retired, **(retired or {})},
        inherited.skip.union(marks),
        inherited.caches.union(names),
    )
    setattr(machine, _DECLARED, found)


def check_version(version: object, label: str, highest: int = VERSION_MAX) -> int:
    """Return `version`, or raise `UsageError` if it is invalid or above the class's version."""
    if type(version) is not int or not 1 <= version <= VERSION_MAX:
        raise UsageError(f"{label} must be a positive integer, not {version!r}")
    if version > highest:
        raise UsageError(
            f"{label} is {version}, but the state machine has version {highest}: add version={version} to "
            "its class statement"
        )
    return version


def mark_of(index: int, command: bytes) -> str:
    """Return the string that identifies a log entry in a state machine's `skip` list.

    The string includes a checksum of the entry, so a mistyped index cannot skip the wrong entry.
    """
    return f"{index}:{crc32(command):08x}"


def encode_switch(version: int) -> bytes:
    """Encode the command that raises the cluster's state machine version.

    The command never lowers the version.
    """
    return msgspec.msgpack.encode((SWITCH, [version]))


class ClusterVersion:
    """The version that the cluster has switched to, as seen by one state machine."""

    __slots__ = ("number",)

    def __init__(self, number: int = 1) -> None:
        self.number = number


current_version: ContextVar[ClusterVersion | None] = ContextVar("oarlock_machine_version", default=None)
"""The cluster's state machine version, which is available while a state machine method runs."""


def machine_version() -> int:
    """Return the state machine version in effect for the current command, which is the same on every member.

    A new cluster runs its first command at the version of its class. It switches to a higher version together
    with a build, or after every member runs a class that supports that version. When the log is replayed,
    each command gets the same version as when it first ran. Queries, `snapshot` and `restore` may call this
    function too.

    Raises:
        UsageError: No method of a replicated state machine is running.
    """
    version = current_version.get()
    if version is None:
        raise UsageError(
            "oarlock.machine_version() needs a running command or query: in a unit test, call it inside "
            "`with oarlock.machine.at_version(number):`"
        )
    return version.number


@block
def at_version(number: int) -> Iterator[None]:
    """Set the version for commands that a unit test calls without a replica."""
    before = current_version.set(ClusterVersion(check_version(number, "the version")))
    try:
        yield
    finally:
        current_version.reset(before)


def with_version[T](version: ClusterVersion, function: Callable[[], T]) -> T:
    """Call a function, in which `machine_version` returns a cluster's version."""
    before = current_version.set(version)
    try:
        return function()
    finally:
        current_version.reset(before)
