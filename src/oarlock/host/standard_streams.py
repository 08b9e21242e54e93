"""Replace any standard streams that were closed when the process started.

A shell (`oarlock serve <&-`), a supervisor or a cron job may start a process with closed standard streams.
The next file or socket that is opened then gets the free descriptor 0, 1 or 2. Printed text would end up in
whichever file or socket took descriptor 1. In addition, uvloop aborts the process if it has to close
descriptor 0, 1 or 2.
"""

import os
import sys

_STREAMS = (("stdin", "r"), ("stdout", "w"), ("stderr", "w"))


def fill_standard_streams() -> None:
    """Open `/dev/null` in place of each missing standard stream.

    Call this function before opening any file or socket.
    """
    for number, (name, mode) in enumerate(_STREAMS):
        try:
            os.fstat(number)
        except OSError:
            null = os.open(os.devnull, os.O_RDWR)
            if null != number:
                os.dup2(null, number)
                os.close(null)
            os.set_inheritable(number, True)  # like the real ones
        if getattr(sys, name) is None:
            setattr(sys, name, open(number, mode, encoding="utf-8", errors="replace", closefd=False))  # noqa: SIM115
