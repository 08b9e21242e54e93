"""Finds a client's cluster and credentials: in its arguments, in a file, or in the environment."""

import base64
import os
import re
from collections.abc import Sequence
from functools import partial
from pathlib import Path

from oarlock.errors import UsageError
from oarlock.host.text_files import decode_text
from oarlock.library.config_files import ClientFile, Credentials, parse_file, read_file
from oarlock.library.remote.endpoints import Endpoints
from oarlock.library.security import absolute
from oarlock.tls import Certificates

DEFAULT_URL = "http://127.0.0.1:7101"
"""Where `oarlock replica serve` accepts clients if it has no file."""
_URLS = re.compile(r"://|:\d+\s*$|^[\s,]*$")
"""Also matches mistakes such as ``host:7101``, whose error message should be about URLs."""
_KEYS = re.compile(r"""(endpoints|tokens?)["']?\s*=|(endpoints|token)["']?:[\s"'\[]""")
"""Also matches JSON and YAML, so that no message about a URL quotes them."""
_ENCODED = re.compile(r"[A-Za-z0-9+]{70}|[^.,]{600}")
"""Matches base64 with any debris, such as quotes. Paths and URLs have no such long words."""
_BASE64 = re.compile(r"[A-Za-z0-9+/=\s]{100,}")
_CONTENT = "the content of the client's file"
"""Names it in messages, which must not quote it: it has the token."""


def find_endpoints(
    target: str | Path | Sequence[str] | None,
    tls: Certificates | None = None,
    token_file: Path | str | None = None,
) -> Endpoints:
    """Return the endpoints and credentials of a client. Raises `UsageError`.

    Args:
        target: A client's file, its content as text or in base64, or URLs as a list or separated by commas.
            None stands for `OARLOCK_CLUSTER`, else `OARLOCK_REPLICA_ENDPOINTS`, else `DEFAULT_URL`.
        tls, token_file: These override the credentials in a client's file.
    """
    default_token: str | None = None
    if target is None:
        target = target_in_environment() or DEFAULT_URL
        default_token = os.environ.get("OARLOCK_REPLICA_TOKEN_FILE") or None
    if isinstance(target, str | Path) and (found := _client_file(target)) is not None:
        file, credentials = found
        target, default_token = file.endpoints, credentials
        tls = tls or Certificates(trusted_ca_file=credentials if file.tls else "")
    given = [url.strip() for url in str(target).split(",")] if isinstance(target, str | Path) else target
    urls = [url for url in given if url]
    if any(_KEYS.search(url) and "\n" in url for url in urls):
        raise UsageError(f"a list can only hold URLs: give {_CONTENT} as one string")
    token = absolute(default_token if token_file is None else token_file)
    return Endpoints(urls, tls or Certificates(), token)


def target_in_environment() -> str | None:
    """Return the client's file or the URLs that the environment names, if any."""
    return os.environ.get("OARLOCK_CLUSTER") or os.environ.get("OARLOCK_REPLICA_ENDPOINTS")


def is_content(target: str) -> bool:
    """Return whether a string is the content of a client's file, as opposed to its path or to URLs."""
    resembles = _KEYS.search(target) or _BASE64.fullmatch(target) or _ENCODED.search(target)
    return bool(resembles) and not os.path.exists(os.path.expanduser(target))


def _client_file(target: str | Path) -> tuple[ClientFile, Credentials] | None:
    """Return the file that `target` names or contains; None for URLs."""
    if is_content(str(target)):
        if isinstance(target, Path):  # It has lost the double slashes of its URLs.
            raise UsageError(f"there is no such file: {_CONTENT} belongs in OARLOCK_CLUSTER")
        file = _parse_content(target)
        return file, Credentials.fixed(_CONTENT, file)
    if isinstance(target, str) and _URLS.search(target):
        return None
    path = absolute(os.path.expanduser(target))
    return read_file(path, ClientFile), Credentials.of(path, partial(read_file, path, ClientFile))


def _parse_content(content: str) -> ClientFile:
    try:
        data = base64.b64decode(content) if _BASE64.fullmatch(content) else os.fsencode(content)
        return parse_file(decode_text(data, _CONTENT), _CONTENT, ClientFile)
    except (UsageError, ValueError) as error:
        problem = error if isinstance(error, UsageError) else f"{_CONTENT} is not valid base64"
        raise UsageError(
            f"{problem}. Give all of client.toml, with its line breaks, or the output of "
            "`base64 < client.toml`"
        ) from None
