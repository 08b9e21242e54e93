"""Finds the Python executable for this process, even if Python is embedded in a server such as uWSGI."""

import os
import sys
from pathlib import Path

from oarlock.errors import UsageError


def find_interpreter() -> str:
    """Return the path of an interpreter that has the same Python version and packages as this process.

    Raises:
        UsageError: No interpreter was found, for example in a frozen program.
    """
    name = f"python{sys.version_info.major}.{sys.version_info.minor}{getattr(sys, 'abiflags', '')}"
    installed = [str(Path(prefix, "bin", name)) for prefix in (sys.exec_prefix, sys.base_exec_prefix)]
    # In an embedded interpreter, which has no command line, `sys.executable` is the server or a guess.
    own = [sys.executable] if "python" in Path(sys.executable or "").name.lower() else []
    for path in [*own, *installed] if sys.orig_argv else [*installed, *own]:
        if os.access(path, os.X_OK):
            return path
    raise UsageError(
        f"there is no Python interpreter at {installed[0]}, and sys.executable is {sys.executable!r}: "
        "install one there, or set sys.executable to its path"
    )
