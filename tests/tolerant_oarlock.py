"""The command line, without the findings that a busy machine causes: see `conftest.py`."""

import math
import runpy

from oarlock.monitoring import doctor, pause_findings

if __name__ == "__main__":
    doctor._SLOW_WRITE_SHARE, pause_findings.RECENT_SECONDS = math.inf, 0.0
    runpy.run_module("oarlock.cli", run_name="__main__", alter_sys=True)
