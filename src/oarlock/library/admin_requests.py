"""Lets the command line give an order to a running `Replica`, through files in its data directory.

So whoever may write there may give orders, and no port has to be protected. The member removes a file
`ORDER.ID.order`, does what it says, and writes the outcome to `ORDER.ID.done`.
"""

from __future__ import annotations

import asyncio
import os
import re
import secrets
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from pathlib import Path

from oarlock.errors import DataDirError, OarlockError
from oarlock.library.in_thread import in_thread
from oarlock.storage import DataDir, RealFiles
from oarlock.storage.datadir import unusable

_LOOK_SECONDS = 0.5
_POLL_SECONDS = 0.05
_VALID_SECONDS = 10.0
"""An older order is ignored, because its sender has given up."""
_NAME = re.compile(r"([a-z]+)\.[0-9a-f]{16}\.(order|done)")
_ANSWER_BYTES_MAX = 1 << 16


def is_running(data_dir: Path) -> bool:
    """Return whether a process uses a member's directory. Raises `DataDirError` if it is not one."""
    if DataDir.identity(data_dir) is None:
        raise DataDirError(f"{data_dir}: this is not a member's data directory")
    try:
        RealFiles().lock(data_dir / "LOCK").close()
    except BlockingIOError:
        return True
    except OSError as error:
        raise unusable(data_dir, error) from None
    return False


def give_order(data_dir: Path, order: str, timeout: float) -> int:
    """Let the running member carry out an order, and return the result. Blocks. Raises `OarlockError`."""
    if not is_running(data_dir):
        raise DataDirError(f"{data_dir}: its member does not run")
    path = data_dir / f"{order}.{secrets.token_hex(8)}.order"
    done, began = path.with_suffix(".done"), time.monotonic()
    try:
        path.touch()
        while not (done.exists() and (answer := done.read_bytes()[:_ANSWER_BYTES_MAX]).endswith(b"\n")):
            waited = time.monotonic() - began
            if waited > _VALID_SECONDS and path.exists():
                raise OarlockError(
                    f"{data_dir}: no Replica takes the order: is it a server, or an old release?"
                )
            if waited > _VALID_SECONDS and not is_running(data_dir) and not done.exists():
                raise OarlockError(f"{data_dir}: the member has ended before it had finished")
            if waited > timeout:
                raise OarlockError(f"{data_dir}: the member has not finished within {timeout:g} s")
            time.sleep(_POLL_SECONDS)
    except OSError as error:
        raise unusable(data_dir, error) from None
    finally:
        for each in (path, done):
            with suppress(OSError):
                each.unlink()
    text = answer.decode(errors="replace").strip()
    if not text.isdecimal():
        raise OarlockError(text)
    return int(text)


async def take_orders(data_dir: Path, orders: Mapping[str, Callable[[], Awaitable[int]]]) -> None:
    """Carry out the orders in a data directory. Runs until cancelled."""
    while True:
        await asyncio.sleep(_LOOK_SECONDS)
        with suppress(OSError):  # the sender times out
            for path in await in_thread(_collect, data_dir):
                perform = orders.get(path.name.partition(".")[0])
                try:
                    answer = "this release does not know the order" if perform is None else await perform()
                except OarlockError as error:
                    answer = str(error)
                await in_thread(path.with_suffix(".done").write_text, f"{answer}\n", "utf-8")


def _collect(data_dir: Path) -> list[Path]:
    """Remove and return the orders, and remove old answers."""
    found = []
    for path in [data_dir / name for name in os.listdir(data_dir) if _NAME.fullmatch(name)]:
        fresh = time.time() - path.stat().st_mtime < _VALID_SECONDS
        if path.suffix == ".order" or not fresh:
            path.unlink()
        if path.suffix == ".order" and fresh:
            found.append(path)
    return found
