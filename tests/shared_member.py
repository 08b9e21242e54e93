"""Finds the process of a member that several processes share, so that a test can end it."""

import fcntl
import os
from pathlib import Path


def command_of(process: int) -> bytes:
    """Return the command line of a process, or nothing if there is no such process."""
    try:
        return Path(f"/proc/{process}/cmdline").read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return b""


def member_in(directory: Path) -> int | None:
    """Return the process that runs the member in a data directory, or None if there is none."""
    try:
        process = int((directory / "LOCK").read_text())
    except FileNotFoundError, ValueError:
        return None
    return process if os.fsencode(directory) in command_of(process) else None


async def has_ended(directory: Path) -> bool:
    """Whether no process runs the member or is about to start it."""
    try:
        with (directory / "SHARED").open() as file:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except FileNotFoundError:
        pass
    return True
