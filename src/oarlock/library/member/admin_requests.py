"""Passes admin requests from the command line to a running `Replica`, through files in its data directory.

File permissions provide the access control, so no port has to be protected. The member deletes the file
`REQUEST.ID.order`, executes the request, and writes the outcome to `REQUEST.ID.done`. A request about
a member ends with a hyphen and that member's ID. The request `sql` names a file in that way: see `sql_file`.
"""

import asyncio
import os
import re
import secrets
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from pathlib import Path

import msgspec

from oarlock.errors import DataDirError, OarlockError, with_code
from oarlock.host.files import read_bytes, remove
from oarlock.library.access import MemberAccess
from oarlock.library.in_thread import in_thread
from oarlock.raft.types import Change
from oarlock.storage import DataDir, RealFiles
from oarlock.storage.datadir import unusable

_SCAN_SECONDS = 0.5
_POLL_SECONDS = 0.05
_VALID_SECONDS = 10.0
"""Requests older than this are ignored, because their sender has already timed out."""
_NAME = re.compile(r"[a-z]+(-[0-9a-f]{1,16})?\.[0-9a-f]{16}\.(order|done|data)")
_WITH_ARGUMENT = ("remove", "sql")
_RESPONSE_BYTES_MAX = 1 << 24
_UNSUPPORTED = "unsupported request"
"""The response of every release to a request that it does not know."""


def is_running(data_dir: Path) -> bool:
    """Return whether a data directory is locked. Raises `DataDirError` if it is not a data directory."""
    if DataDir.identity(data_dir) is None:
        raise DataDirError(f"{data_dir}: this is not a member's data directory")
    try:
        RealFiles().lock(data_dir / "LOCK").close()
    except BlockingIOError:
        return True
    except OSError as error:
        raise unusable(data_dir, error) from None
    return False


def send_request(data_dir: Path, request: str, timeout: float) -> int:
    """Send a request to the running member, and return the result. Blocks. Raises `OarlockError`."""
    if not (text := response_to(data_dir, request, timeout)).isdecimal():
        raise OarlockError(text)
    return int(text)


def response_to(data_dir: Path, request: str, timeout: float) -> str:
    """Like `send_request`, but return the response as it is, even if it is an error message."""
    if not is_running(data_dir):
        raise DataDirError(f"{data_dir}: the member is not running")
    path = data_dir / f"{request}.{secrets.token_hex(8)}.order"
    done, began = path.with_suffix(".done"), time.monotonic()
    try:
        path.touch()
        while not (done.exists() and (response := read_bytes(done)[:_RESPONSE_BYTES_MAX]).endswith(b"\n")):
            waited = time.monotonic() - began
            if waited > _VALID_SECONDS and path.exists():
                raise OarlockError(f"{data_dir}: no Replica accepted the request: is the member a server?")
            if waited > _VALID_SECONDS and not is_running(data_dir) and not done.exists():
                raise OarlockError(f"{data_dir}: the member exited before completing the request")
            if waited > timeout:
                raise OarlockError(f"{data_dir}: the request did not complete within {timeout:g} s")
            time.sleep(_POLL_SECONDS)
    except OSError as error:
        raise unusable(data_dir, error) from None
    finally:
        for each in (path, done):
            with suppress(OSError):
                remove(each)
    text = response.decode(errors="replace").strip()
    if text == _UNSUPPORTED:
        raise with_code(OarlockError(text), "unsupported_request")
    return text


def member_requests(access: MemberAccess, timeout: float) -> dict[str, Callable[..., Awaitable[object]]]:
    """Return the handlers for `oarlock replica status` and `remove`."""

    async def status() -> str:
        return msgspec.json.encode(access.status(timeout)).decode()

    async def remove_member(member: str) -> int:
        await access.change_membership(Change(remove=(int(member, 16),)), timeout)
        return 0

    return {"status": status, "remove": remove_member}


async def serve_requests(data_dir: Path, handlers: Mapping[str, Callable[..., Awaitable[object]]]) -> None:
    """Execute the admin requests that appear in a data directory. Runs until cancelled."""
    beside: set[asyncio.Task[None]] = set()
    try:
        while True:
            await asyncio.sleep(_SCAN_SECONDS)
            with suppress(OSError):  # the sender times out
                for path in await in_thread(_collect, data_dir):
                    if path.name.startswith("sql-"):  # An export must not keep a backup waiting.
                        beside.add(task := asyncio.create_task(_answer(path, handlers, data_dir)))
                        task.add_done_callback(beside.discard)
                    else:
                        await _answer(path, handlers)
    finally:
        for task in beside:
            task.cancel()
        await asyncio.gather(*beside, return_exceptions=True)


async def _answer(
    path: Path, handlers: Mapping[str, Callable[..., Awaitable[object]]], *first: object
) -> None:
    request, *arguments = path.name.partition(".")[0].split("-")
    perform = handlers.get(request) if bool(arguments) == (request in _WITH_ARGUMENT) else None
    with suppress(OSError):  # the sender times out
        try:
            response = _UNSUPPORTED if perform is None else await perform(*first, *arguments)
        except OarlockError as error:
            response = str(error)
        await in_thread(path.with_suffix(".done").write_text, f"{response}\n", "utf-8")


def _collect(data_dir: Path) -> list[Path]:
    """Delete and return the pending requests, and delete stale files."""
    found = []
    for path in [data_dir / name for name in os.listdir(data_dir) if _NAME.fullmatch(name)]:
        with suppress(FileNotFoundError):  # Its sender has just deleted it.
            fresh = time.time() - path.stat().st_mtime < _VALID_SECONDS
            if path.suffix == ".order" or not fresh:
                remove(path)
            if path.suffix == ".order" and fresh:
                found.append(path)
    return found
