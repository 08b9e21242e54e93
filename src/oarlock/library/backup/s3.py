"""What s3fs needs beyond fsspec's interface."""

import asyncio
import os
from functools import cache
from typing import Any, NoReturn

from oarlock.host.concurrency.threads import start_thread

_READ_SECONDS = 3600
"""A server may be silent while it copies a large file, and s3fs would give up after 15 s. `StoreThread`
decides when a call has stalled."""


def is_s3fs(driver: type) -> bool:
    return driver.__module__.startswith("s3fs.")


def own_loop() -> asyncio.AbstractEventLoop:
    """Return the event loop for s3fs, whose thread does not turn forked snapshots off.

    The thread of fsspec's own loop does, because other drivers run native code there, such as gcsfs's gRPC.
    """
    return _loop_of(os.getpid())


@cache
def _loop_of(process: int) -> asyncio.AbstractEventLoop:
    loop = asyncio.SelectorEventLoop()
    start_thread(loop.run_forever, "oarlock-s3")
    return loop


def check_url(url: str) -> None:
    """Raise `ValueError` for a URL with keys, which s3fs would take for the name of a bucket."""
    path = url.partition("://")[2]
    if "@" in path and ":" in path.partition("/")[0] and not path.startswith("arn:"):
        raise ValueError("s3fs takes no keys from a URL: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")


def adapt(system: Any) -> None:
    """Change defaults of an instance that nobody else uses. The user's own settings prevail."""
    from botocore.config import Config

    defaults: dict[str, object] = {"read_timeout": _READ_SECONDS}
    if "response_checksum_validation" in Config.OPTION_DEFAULTS:
        # Some servers send a whole file's checksum with a part of it. A backup has its own checksums.
        defaults["response_checksum_validation"] = "when_required"
    system.config_kwargs = defaults | system.config_kwargs


def check_bucket(system: Any, path: str) -> None:
    """Raise `FileNotFoundError` unless the bucket of a path exists.

    Some versions of s3fs, such as 2025.9, raise that from `info` for an empty bucket, too.
    """
    bucket = system.split_path(path)[0]
    try:
        system.call_s3("head_bucket", Bucket=bucket)
    except FileNotFoundError:
        raise FileNotFoundError(f"there is no bucket {bucket}: correct its name, or create it") from None


def disconnect(system: Any) -> None:
    """Make the running request of an instance fail, and all later ones. This does not block."""

    async def refuse(*arguments: object, **options: object) -> NoReturn:
        raise ValueError("the connection was closed")

    system.set_session = refuse  # Each request begins with this method, which would connect again.
    if (clients := getattr(system, "_s3creator", None)) is not None:
        asyncio.run_coroutine_threadsafe(clients.__aexit__(None, None, None), system.loop)
