"""Reads the files that `oarlock replica init` writes for members and clients.

Each file is TOML. As written, it is also a valid PEM file for other tools, because OpenSSL skips the text
around PEM blocks. Oarlock only uses the values, so any tool may write a file again.
"""

import os
import tomllib
from collections.abc import Callable
from functools import lru_cache
from pathlib import Path
from typing import Any

import msgspec

from oarlock.errors import UsageError
from oarlock.host.text_files import read_text
from oarlock.tls import pem


class ClientFile(msgspec.Struct, frozen=True):
    """The content of `client.toml` or `admin.toml`. Unknown keys are ignored: the client may be older."""

    endpoints: list[str]
    token: str
    tls: str = ""
    """The authority's certificate. A client has no certificate, so it cannot connect to a peer port."""


class MemberFile(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The content of a member's file. Keys without a description are arguments of `Replica`."""

    name: str
    data_dir: str
    """Relative to the file, so that the working directory does not decide which data is used. ``~`` is the
    user's home."""
    machine: str = ""
    """The state machine as ``module:Class``; "" for named structures."""
    cluster_token: str = "oarlock"
    initial_cluster: str | None = None
    join: list[str] | None = None
    peer_url: str | None = None
    listen: str | None = None
    serve: str
    monitor: int | str | None = None
    election_timeout: float | None = None
    heartbeat_interval: float | None = None
    priority: int | None = None
    auto_upgrade: bool | None = None
    auto_replace: bool | None = None
    archive_seconds: float | None = None
    archive_bytes: int | None = None
    """These two are fields of `SnapshotPolicy`."""
    backups: dict[str, Any] | None = None
    """The fields of `Backups`. A directory is relative to the file."""
    client_tokens: list[str]
    admin_tokens: list[str]
    tls: str
    """The member's certificate, the authority's certificate, and the member's key."""


class Credentials(pem.Source):
    """The tokens and certificates in a member's or client's file, where the path of a plain file is expected.

    Attributes:
        read: Returns the file's current content. Raises `UsageError`.
    """

    read: Callable[[], ClientFile | MemberFile]

    @classmethod
    def of(cls, name: str, read: Callable[[], ClientFile | MemberFile]) -> Credentials:
        credentials = cls(name)
        credentials.read = read
        return credentials

    @classmethod
    def fixed(cls, name: str, file: ClientFile | MemberFile) -> Credentials:
        return cls.of(name, lambda: file)

    def pem(self) -> str:
        return self.read().tls


def read_file[F: (ClientFile, MemberFile)](path: str | os.PathLike[str], kind: type[F]) -> F:
    """Read and validate a file. Raises `UsageError`."""
    return parse_file(read_text(path), path, kind)


def parse_file[F: (ClientFile, MemberFile)](text: str, path: str | os.PathLike[str], kind: type[F]) -> F:
    """Validate the text of the file `path`. Raises `UsageError`."""
    try:
        content = _parse_toml(text)
        if kind is ClientFile and "serve" in content:
            raise UsageError(f"{path} is a member's file: a client needs client.toml or admin.toml")
        if kind is MemberFile and "endpoints" in content:
            raise UsageError(f"{path} is a client's file: a member needs the file that is named after it")
        return msgspec.convert(content, kind)
    except (ValueError, msgspec.ValidationError, RecursionError) as error:
        if isinstance(error, UsageError):
            raise
        raise UsageError(f"{path} is not a valid file from `oarlock replica init`: {error}") from None


@lru_cache(maxsize=4)
def _parse_toml(text: str) -> dict[str, Any]:
    """Parse each text once, because every connection reads the file again, to notice renewed credentials."""
    return tomllib.loads(text)


def data_path(data_dir: str, base: Path) -> Path:
    """Return the path of a data directory that is relative to `base` or to ``~``. Raises `UsageError`."""
    if not data_dir.startswith("~") or os.path.lexists(base / data_dir):
        return base / data_dir  # Oarlock 0.3 took ~ literally, and the member's data is still there.
    if (expanded := os.path.expanduser(data_dir)) == data_dir:
        raise UsageError(f"data_dir {data_dir!r}: that home directory is unknown: write an absolute path")
    return base / expanded
