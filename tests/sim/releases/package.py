"""The previous release as a package with another name, so that one process can import both releases.

The name is changed in the import statements of its source. Two modules are shared instead of copied, because
their classes cross the border between a member and the simulator, and are never stored or sent: the errors,
and the interface of a state machine.
"""

from __future__ import annotations

import importlib
import re
import sys
from pathlib import Path
from types import ModuleType

import oarlock.errors
import oarlock.machine.ports
from oarlock.sim.engine import transport
from oarlock.sim.workloads import vault

NAME = "oarlock_before"
_SHARED = {"errors": oarlock.errors, "machine.ports": oarlock.machine.ports}


def install(source: Path, directory: Path) -> None:
    """Make the release in `source` importable as `NAME`, from a copy in `directory`."""
    root = directory / NAME
    for path in (source / "oarlock").rglob("*.py"):
        _copy(path, root / path.relative_to(source / "oarlock"))
    # Two parts of today's simulator, which use the previous release: its messages, and its `StateMachine`.
    _copy(Path(transport.__file__), root / "simulated_transport.py", r"oarlock(?=\.raft\.messages |\.wire )")
    _copy(Path(vault.__file__), root / "vault.py")
    sys.path.insert(0, str(directory))
    for name, module in _SHARED.items():
        sys.modules[f"{NAME}.{name}"] = module
    before("simulated_transport")._FetchRejected = transport._FetchRejected


def uninstall(directory: Path) -> None:
    """Undo `install`."""
    sys.path.remove(str(directory))
    for name in [name for name in sys.modules if name.partition(".")[0] == NAME]:
        del sys.modules[name]


def before(module: str) -> ModuleType:
    """Return a module of the previous release, such as "storage" for its `oarlock.storage`."""
    return importlib.import_module(f"{NAME}.{module}")


def _copy(path: Path, target: Path, package: str = r"oarlock\b") -> None:
    """Copy a module, and let it import `NAME` where it imports `package`."""
    target.parent.mkdir(parents=True, exist_ok=True)
    text = re.sub(rf"^(\s*(?:from|import) ){package}", rf"\g<1>{NAME}", path.read_text(), flags=re.MULTILINE)
    target.write_text(text)
