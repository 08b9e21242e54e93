"""Keeps Python from calling functions that Wine 8 lacks, which would end the process.

`make windows` installs this file. In both cases, the standard library has another way.
"""

import _winapi
import sys

del _winapi.CopyFile2  # for `shutil.copy2`
sys.modules["_wmi"] = None  # `platform` would reach `VariantToString` through it.
