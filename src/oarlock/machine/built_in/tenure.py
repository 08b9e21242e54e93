"""`Tenure`: a stretch of the log in which one build executes the application's commands.

A log entry begins each tenure. Every command of the application carries the *stamp* of the tenure in which a
member has validated it. If it is logged in a later tenure, it is *void*: no member executes it, and its
proposer submits it again. So a build never gets a command that only another build has understood.
"""

import enum
from typing import NamedTuple, Self

import msgspec

from oarlock.machine.built_in.sessions import MANAGEMENT
from oarlock.machine.values.calls import Call, encode_decoded

BEGIN_TENURE = "oarlock/begin_tenure"
BEGIN_TENURE_PREFIX = b"\x92" + msgspec.msgpack.encode(BEGIN_TENURE)
"""The first bytes of that command, by which it can be found without decoding every entry."""
AUTOMATIC = "(automatic)"
"""The name of every automatic build of a class of objects. Such builds differ in `Build.sources`."""
_OF_VERSION = "(version "


class Basis(enum.IntEnum):
    """What tells automatic builds apart. A later one only counts while no majority shares an earlier one."""

    EFFECT = 0
    """All that is known to decide the effect of commands."""
    WITHOUT_IMPORTS = 1
    """The same without the files that commands import inside functions, for hosts that differ in those."""
    FILES = 2
    """The source files, for hosts that differ in a setting."""

    @classmethod
    def of(cls, commands: tuple[int, ...]) -> Basis:
        """Return the basis of a tenure, whose `commands` begin with its number unless it is the usual one."""
        return cls(commands[0]) if commands and commands[0] < len(cls) else cls.EFFECT


class Build(NamedTuple):
    """The code that a member runs."""

    name: str
    sources: int = 0
    """A checksum of the source files of its class, or 0 if they are unknown, as for Oarlock 0.7.

    For an automatic build, it is a checksum of what decides the effect of commands.
    """

    @property
    def is_automatic(self) -> bool:
        """Whether this is the automatic build of a class of objects, which lets all execute if it must."""
        return self.name == AUTOMATIC

    @classmethod
    def of_version(cls, version: int) -> Build:
        """Return the automatic build of a class on SQLite, which all its edits share until the next version.

        To the rules of a deployment, and to Oarlock 0.11, it is a named build with unknown source files.
        """
        return Build(f"{_OF_VERSION}{version})")

    @property
    def is_of_version(self) -> bool:
        return self.name.startswith(_OF_VERSION)

    @property
    def is_named(self) -> bool:
        """Whether a program has chosen the name."""
        return bool(self.name) and not (self.is_automatic or self.is_of_version)

    def matches(self, other: tuple[str, int]) -> bool:
        """Whether two builds have one name, and are not known to have different source files."""
        name, sources = other
        return self.name == name and (self.sources == sources or not (self.sources and sources))

    def is_known_as(self, other: tuple[str, int]) -> bool:
        """Whether a name and a checksum stand for this build."""
        return self.matches(other)


class AutomaticBuild(Build):
    """An automatic build, which has a checksum for each `Basis`. A tenure can name it by any of them.

    Members compare and exchange it as a `Build`, with only one of those.
    """

    all_sources: tuple[int, ...]

    def __new__(cls, name: str, sources: int, all_sources: tuple[int, ...] = ()) -> Self:
        build = super().__new__(cls, name, sources)
        build.all_sources = all_sources
        return build

    def is_known_as(self, other: tuple[str, int]) -> bool:
        return any(Build(self.name, each).matches(other) for each in self.all_sources)


class Tenure(msgspec.Struct, array_like=True, frozen=True):
    """Says which build is in force. This is a stored format."""

    number: int = 0
    """Counts the tenures. It is 0 in a cluster that has never had a build."""
    build: str = ""
    """The build in force. With "", the tenure is *open*: it is for all code without a named build."""
    is_paused: bool = False
    """Whether commands wait, so that the snapshot of a member that stops has all of them."""
    accepted_by: int = 0
    """The member that an operator has told to execute the earlier commands again with this build, or 0."""
    sources: int = 0
    """The `Build.sources` in force. The tenures that Oarlock 0.7 has logged lack this field and the next."""
    commands: tuple[int, ...] = ()
    """A checksum of each command of those source files. Another version of Python yields other checksums."""

    @property
    def stamp(self) -> int:
        """The `Call.tenure` of the commands that are valid in this tenure."""
        return self.number if self.build or self.is_paused else 0

    @property
    def basis(self) -> Basis:
        return Basis.of(self.commands)

    @property
    def has_one_code(self) -> bool:
        """Whether all members that may execute commands have the same code for them."""
        return bool(self.build) and not self.build.startswith(_OF_VERSION)

    def allows(self, build: Build) -> bool:
        """Whether a member with this build may execute the commands of this tenure."""
        is_open = not self.number or (build.is_automatic and not self.build)
        return is_open or build.is_known_as((self.build, self.sources))

    def names(self, build: Build) -> bool:
        """Whether this is the tenure of a build, rather than one that only tolerates it."""
        return build.matches((self.build, self.sources))

    def voids(self, stamp: int) -> bool:
        """Whether a command of the application has no effect if it is logged in this tenure."""
        return self.number > 0 and stamp != self.stamp

    def stored(self) -> tuple[object, ...]:
        """Return the fields to encode. Without source files, they are those of Oarlock 0.7."""
        fields = msgspec.structs.astuple(self)
        return fields if self.sources else fields[:-2]

    def continued(self, *, is_paused: bool) -> Tenure:
        """Return the next tenure of the same build."""
        return Tenure(self.number + 1, self.build, is_paused, sources=self.sources, commands=self.commands)

    def is_followed_by(self, proposed: Tenure) -> bool:
        """Whether a logged tenure takes effect. Of several that members propose at once, the first does."""
        return proposed.number == self.number + 1


_decode_entry = msgspec.msgpack.Decoder(tuple[str, tuple[Tenure]]).decode


def encode_tenure(tenure: Tenure) -> bytes:
    """Encode the command that begins a tenure."""
    return msgspec.msgpack.encode((BEGIN_TENURE, (tenure.stored(),)))


def decode_tenure(command: bytes) -> Tenure:
    return _decode_entry(command)[1][0]


def runs_application(name: str) -> bool:
    """Whether a command runs the application's code. Those of sessions and of the built-in locks do not."""
    return not (name.startswith("oarlock/") or name in MANAGEMENT)


def stamped(call: Call, stamp: int) -> tuple[Call, bytes]:
    """Return a call with a stamp, decoded and encoded."""
    call = msgspec.structs.replace(call, tenure=stamp)
    return call, encode_decoded(call)
