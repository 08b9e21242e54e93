"""The previous release as a package with another name, so that one process can import both releases.

The name is changed in the import statements of its source. A few modules are shared instead of copied,
because their classes cross the border between a member and the simulator: the errors, the interfaces of a
state machine and a disk, the network, and the handshake, whose encoding the tests with real processes cover.
"""

import importlib
import re
import sys
from pathlib import Path
from types import ModuleType

from oarlock.sim.engine import transport
from oarlock.sim.workloads import vault

NAME = "oarlock_before"
_SHARED = ("errors", "machine.ports", "storage.files", "sim.engine.network", "wire.handshake")


def install(source: Path, directory: Path) -> None:
    """Make the release in `source` importable as `NAME`, from a copy in `directory`."""
    root = directory / NAME
    for path in (source / "oarlock").rglob("*.py"):
        _copy(path, root / path.relative_to(source / "oarlock"))
    # Today's workload, on the previous release's `StateMachine`.
    _copy(Path(vault.__file__), root / "vault.py")
    sys.path.insert(0, str(directory))
    for name in _SHARED:
        sys.modules[f"{NAME}.{name}"] = importlib.import_module(f"oarlock.{name}")
    before("sim.engine.transport")._FetchRejected = transport._FetchRejected


def uninstall(directory: Path) -> None:
    """Undo `install`."""
    sys.path.remove(str(directory))
    for name in [name for name in sys.modules if name.partition(".")[0] == NAME]:
        del sys.modules[name]


def before(module: str) -> ModuleType:
    """Return a module of the previous release, such as "storage" for its `oarlock.storage`."""
    return importlib.import_module(f"{NAME}.{module}")


def _copy(path: Path, target: Path) -> None:
    """Copy a module, and let it import `NAME` where it imports `oarlock`."""
    target.parent.mkdir(parents=True, exist_ok=True)
    text = re.sub(r"^(\s*(?:from|import) )oarlock\b", rf"\g<1>{NAME}", path.read_text(), flags=re.MULTILINE)
    target.write_text(text)
