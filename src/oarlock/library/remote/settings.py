"""Finds a client's cluster and credentials: in its arguments, in a file, or in the environment."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from pathlib import Path

from oarlock.library.config_files import ClientFile, ConfigPath, read_file
from oarlock.library.remote.endpoints import Endpoints
from oarlock.library.security import absolute
from oarlock.tls import Certificates

DEFAULT_URL = "http://127.0.0.1:7101"
"""Where `oarlock replica serve` accepts clients if it has no file."""
_URLS = re.compile(r"://|:\d+\s*$|^[\s,]*$")
"""Also matches mistakes such as ``host:7101``, whose error message should be about URLs."""


def find_endpoints(
    target: str | Path | Sequence[str] | None,
    tls: Certificates | None = None,
    token_file: Path | str | None = None,
) -> Endpoints:
    """Return the endpoints and credentials of a client. Raises `UsageError`.

    Args:
        target: A client's file, or URLs as a list or separated by commas. None stands for `OARLOCK_CLUSTER`,
            else `OARLOCK_REPLICA_ENDPOINTS`, else `DEFAULT_URL`.
        tls, token_file: These override the credentials in a client's file.
    """
    default_token = None
    if target is None:
        variable = os.environ.get
        target = variable("OARLOCK_CLUSTER") or variable("OARLOCK_REPLICA_ENDPOINTS") or DEFAULT_URL
        default_token = variable("OARLOCK_REPLICA_TOKEN_FILE") or None
    if isinstance(target, Path) or (isinstance(target, str) and not _URLS.search(target)):
        path = absolute(os.path.expanduser(target))
        file = read_file(path, ClientFile)
        target, default_token = file.endpoints, ConfigPath(path)
        tls = tls or Certificates(trusted_ca_file=path if file.tls else "")
    urls = [url.strip() for url in target.split(",")] if isinstance(target, str) else target
    token = absolute(default_token if token_file is None else token_file)
    return Endpoints([url for url in urls if url], tls or Certificates(), token)
