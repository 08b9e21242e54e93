"""All public names exist, and `oarlock` exports the ones that most programs need."""

from __future__ import annotations

import ast
import importlib
import inspect
import pkgutil
import subprocess
import sys
from pathlib import Path

import pytest

import oarlock
from oarlock import errors

PACKAGES = sorted(
    f"oarlock.{module.name}" for module in pkgutil.iter_modules(oarlock.__path__) if module.ispkg
)


@pytest.mark.parametrize("name", ["oarlock", *PACKAGES])
def test_every_name_in_all_exists(name: str) -> None:
    package = importlib.import_module(name)
    listed = getattr(package, "__all__", [])
    assert len(listed) == len(set(listed))
    for item in listed:
        assert getattr(package, item) is not None, f"{name}.{item}"


def test_oarlock_exports_the_objects_of_its_modules() -> None:
    from oarlock import machine, runtime
    from oarlock.library import replica

    assert oarlock.Replica is replica.Replica
    assert oarlock.RuntimeLimits is runtime.RuntimeLimits
    for name in ("StateMachine", "command", "query"):
        assert getattr(oarlock, name) is getattr(machine, name)
    for name in oarlock.__all__:
        if inspect.isclass(item := getattr(oarlock, name)) and issubclass(item, BaseException):
            assert item is getattr(errors, name)


def test_oarlock_exports_all_request_and_storage_errors() -> None:
    for name, item in vars(errors).items():
        if inspect.isclass(item) and issubclass(item, errors.RequestError | errors.StorageError):
            assert name in oarlock.__all__


def test_dir_lists_exactly_the_exported_names() -> None:
    assert sorted(oarlock.__all__) == list(oarlock.__all__)
    assert dir(oarlock) == list(oarlock.__all__)
    with pytest.raises(AttributeError, match="no attribute 'Nothing'"):
        _ = oarlock.Nothing


def test_type_checkers_see_all_exported_names() -> None:
    """The file lists the names twice: for type checkers, and for importing them when they are used."""
    source = inspect.getsource(oarlock)
    block = source[source.index("if TYPE_CHECKING:") : source.index("__version__ =")]
    for name in oarlock.__all__:
        assert name == "__version__" or name in block.replace(",", " ").split()


@pytest.mark.processes
def test_importing_oarlock_is_fast_because_it_loads_no_other_module() -> None:
    """Names are imported when they are first used."""
    heavy = {"asyncio", "msgspec", "ssl", "lmdb", "google.protobuf", "celery", "django"}
    script = "import sys, oarlock; print(*sys.modules)"
    command = [sys.executable, "-c", script]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert not heavy & set(done.stdout.split())


@pytest.mark.parametrize("adapter", ["celery", "django"])
def test_an_adapter_imports_only_the_public_api(adapter: str) -> None:
    """The one exception has nothing to do with a cluster: it keeps tokens out of messages."""
    public = ("oarlock.batteries", "oarlock.errors", "oarlock.sync")
    for path in (Path(oarlock.__file__).parent / adapter).rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            module = node.module if isinstance(node, ast.ImportFrom) else ""
            if module.startswith("oarlock.") and not module.startswith(f"oarlock.{adapter}"):
                assert module in (*public, "oarlock.host.redaction"), path
                assert not [each.name for each in node.names if each.name.startswith("_")], path
