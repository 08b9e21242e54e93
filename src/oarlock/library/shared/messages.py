"""The messages of a shared member: a worker's handshake, a new process's settings, and status updates."""

import os
from collections.abc import Callable
from typing import Annotated
from zlib import crc32

import msgspec

from oarlock.decoders import msgpack_decoder
from oarlock.errors import UsageError
from oarlock.host.web_servers import is_under_gunicorn
from oarlock.library.access import ClusterView
from oarlock.library.applied_commands import CommandBatch
from oarlock.library.backup.places import shown
from oarlock.library.backup.settings import Backups
from oarlock.library.member.assembly import Assembly
from oarlock.library.remote.failures import Failure
from oarlock.library.remote.messages import Result
from oarlock.library.shared.orm_listeners import Listeners
from oarlock.library.source_code import imported_files
from oarlock.library.type_reference import Program, TypeReference
from oarlock.runtime.settings import RuntimeLimits
from oarlock.runtime.status import Status
from oarlock.tls.secret import Secrets

_ARGUMENTS = {
    "members": "initial_cluster",
    "address": "listen",
    "client_urls": "monitor",
    "serving": "serve",
    "policy": "snapshots",
    "values": "secret",
}
"""Maps the names of settings to the corresponding arguments of `Replica`, where the names differ."""


class Process(msgspec.Struct, frozen=True):
    """The process of a worker, at the time when it begins to connect."""

    id: Annotated[int, msgspec.Meta(gt=0, lt=1 << 31)]
    environment: int
    """A checksum of its environment variables, which shows a change, but is too short to reveal them."""

    @classmethod
    def current(cls) -> Process:
        return cls(os.getpid(), crc32(ascii(sorted(os.environ.copy().items())).encode()) & 0xFFFF)


class Hello(msgspec.Struct, frozen=True):
    """A worker's handshake message: the state machine and the settings that it expects the member to have."""

    machine: TypeReference
    settings: Assembly
    """The member's settings. The data directory is omitted, because the worker connects through it. The
    secrets are replaced by their public keys, because the worker cannot tell who listens on the socket."""
    code: int = 0
    """See `oarlock.library.source_code`."""
    files: dict[bytes, int] = {}
    """With a named build: the worker's `imported_files`."""
    may_overlap: bool = True
    """Whether the worker's successor may start before the worker has exited, as in a reload of gunicorn."""
    optional: bool = False
    """Whether this is a worker's further connection. It keeps no member running, and gets no heartbeats."""
    process: Process | None = None

    @classmethod
    def of(cls, machine: TypeReference, assembly: Assembly, code: int = 0) -> Hello:
        """Build the handshake for a `Replica`, omitting the request timeout, which may vary by worker."""
        seconds = RuntimeLimits().request_timeout
        limits = msgspec.structs.replace(assembly.limits, request_timeout=seconds)
        secrets = None if assembly.secrets is None else assembly.secrets.public()
        settings = msgspec.structs.replace(
            assembly,
            data_dir=None,
            limits=limits,
            secrets=secrets,
            backups=_without_credentials(assembly.backups),
        )
        files = imported_files() if assembly.has_named_build else {}
        return cls(machine, settings, code, files, is_under_gunicorn())

    def build_with(self, files: dict[bytes, int]) -> tuple[str, int]:
        """Return this worker's build, and a checksum of the files that a member has in another version."""
        changed = sorted((path, each) for path, each in self.files.items() if files.get(path, each) != each)
        return self.settings.build, crc32(repr(changed).encode())

    def has_same_program(self, other: Hello) -> bool:
        """Whether two workers are known to have the same code, build and environment variables."""
        if self.process is None or other.process is None:
            return False
        has_same_code = (self.code, self.settings.build) == (other.code, other.settings.build)
        return has_same_code and self.process.environment == other.process.environment

    def check(self, worker: Hello) -> None:
        """Raise `UsageError` if a worker's state machine or settings differ from the running member's."""
        what = ""
        if worker.machine != self.machine:
            what = f"with the state machine {self.machine}, not {worker.machine}"
        elif (self.settings.secrets is None) != (worker.settings.secrets is None):
            what = "without a secret" if self.settings.secrets is None else "with a secret"
        elif name := _different_field(self.settings, worker.settings):
            what = f"with another value of {_ARGUMENTS.get(name, name)}"
        if what:
            raise UsageError(
                f"other processes share the member in this data_dir {what}: give all of them the same "
                "arguments, or end them before you start the changed program"
            )


class Start(msgspec.Struct, frozen=True):
    """Everything that the member's process needs to start. It reads this from a pipe."""

    data_dir: bytes
    greeting: Hello
    program: Program
    secrets: Secrets | None = None
    backups: Backups | None = None
    master: int | None = None
    """The process of gunicorn that replaces the worker."""


class Starting(msgspec.Struct, frozen=True, tag="starting"):
    """Tells a worker why the member has not accepted it yet."""

    reason: str


class StatusUpdate(msgspec.Struct, frozen=True, tag="news"):
    """The status report that a member with ``shared=True`` sends to the worker processes on its host."""

    view: ClusterView
    status: Status
    removed: str = ""
    """How the member learned that it was removed from the cluster; "" if it was not."""
    version: int = 0
    """The protocol version."""
    epoch: int | None = None
    """None until the member has one."""
    schema: int = 0
    """See `Heartbeat.interface`."""
    level: int = 0
    """See `Heartbeat.level`."""
    number: int = 0
    """Counts the reports of one process, so that a worker with several connections can tell the latest."""
    listeners: Listeners | None = None


_Response = Result | Failure | StatusUpdate | Starting
decode_response: Callable[[bytes], object] = msgpack_decoder(_Response).decode  # type: ignore[arg-type]
decode_batch = msgpack_decoder(CommandBatch).decode
decode_start = msgpack_decoder(Start).decode
decode_greeting = msgpack_decoder(Hello).decode


def _without_credentials(backups: Backups | None) -> Backups | None:
    """Replace a URL's credentials by a checksum, which shows a change, but is too short to reveal them."""
    if backups is None:
        return None
    location = str(backups.location)
    return msgspec.structs.replace(backups, location=f"{shown(location)} {crc32(location.encode()) & 0xFFFF}")


def _different_field(one: msgspec.Struct, other: msgspec.Struct) -> str:
    """Compare two structs recursively, and return the name of a field that differs, or ""."""
    for name in one.__struct_fields__:
        ours, theirs = getattr(one, name), getattr(other, name)
        if ours == theirs or name == "build":  # The workers of two builds overlap during a reload.
            continue
        if name == "guesses_address":  # It is no argument, and the addresses themselves are compared.
            continue
        if isinstance(ours, msgspec.Struct) and type(ours) is type(theirs) and name != "backups":
            return _different_field(ours, theirs)
        return name
    return ""
