"""Reads the files that `oarlock replica init` writes for members and clients.

Each file is TOML, and also a valid PEM file, because OpenSSL skips the text around PEM blocks. So a private
key is never copied to a temporary file, and a renewed file takes effect like any other certificate file.
"""

from __future__ import annotations

import os
import tomllib
from typing import TypeVar

import msgspec

from oarlock.errors import UsageError
from oarlock.host import read_text


class ConfigPath(str):
    """The path of a member's or client's file, where that of a plain token file is expected."""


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
    """Relative to the file, so that the working directory does not decide which data is used."""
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
    client_tokens: list[str]
    admin_tokens: list[str]
    tls: str
    """The member's certificate, the authority's certificate, and the member's key."""


F = TypeVar("F", ClientFile, MemberFile)


def read_file(path: str | os.PathLike[str], kind: type[F]) -> F:
    """Read and validate a file. Raises `UsageError`."""
    try:
        content = tomllib.loads(read_text(path))
        if kind is ClientFile and "serve" in content:
            raise UsageError(f"{path} is a member's file: a client needs client.toml or admin.toml")
        if kind is MemberFile and "endpoints" in content:
            raise UsageError(f"{path} is a client's file: a member needs the file that has its name")
        return msgspec.convert(content, kind)
    except (ValueError, msgspec.ValidationError, RecursionError) as error:
        if isinstance(error, UsageError):
            raise
        raise UsageError(f"{path} is not a valid file from `oarlock replica init`: {error}") from None
