"""Presses Ctrl-C for one process, on any system."""

import ctypes
import signal
import subprocess
import sys
from typing import Any

OWN_CONSOLE = getattr(subprocess, "CREATE_NO_WINDOW", 0)
"""The `creationflags` of a process for `press_ctrl_c`. Windows sends Ctrl-C to all processes of a console."""
_PRESS = """
import ctypes, sys

kernel = ctypes.WinDLL("kernel32")
kernel.FreeConsole()
assert kernel.AttachConsole(int(sys.argv[1]))
assert kernel.SetConsoleCtrlHandler(None, True)  # This process ignores it.
assert kernel.GenerateConsoleCtrlEvent(0, 0)
"""

if sys.platform == "win32":
    # A program that CI starts in a new process group ignores Ctrl-C, and its children would inherit that.
    ctypes.WinDLL("kernel32").SetConsoleCtrlHandler(None, False)


def press_ctrl_c(process: subprocess.Popen[Any]) -> None:
    if sys.platform == "win32":
        subprocess.run([sys.executable, "-c", _PRESS, str(process.pid)], check=True)
    else:
        process.send_signal(signal.SIGINT)
