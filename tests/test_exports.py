"""All public names exist, and `oarlock` exports the ones that most programs need."""

import ast
import importlib
import inspect
import pkgutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

import oarlock
from oarlock import errors

PACKAGES = sorted(
    f"oarlock.{module.name}" for module in pkgutil.iter_modules(oarlock.__path__) if module.ispkg
)
LAZY = [
    name for name in ("oarlock", *PACKAGES) if "export_lazily(" in Path(find_spec(name).origin).read_text()
]


@pytest.mark.parametrize("name", ["oarlock", *PACKAGES])
def test_every_name_in_all_exists(name: str) -> None:
    package = importlib.import_module(name)
    listed = getattr(package, "__all__", [])
    assert len(listed) == len(set(listed))
    for item in listed:
        assert getattr(package, item) is not None, f"{name}.{item}"


def test_oarlock_exports_the_objects_of_its_modules() -> None:
    from oarlock import machine
    from oarlock.library import replica
    from oarlock.runtime import settings

    assert oarlock.Replica is replica.Replica
    assert oarlock.RuntimeLimits is settings.RuntimeLimits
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


@pytest.mark.parametrize("name", LAZY)
def test_type_checkers_see_the_names_that_a_package_exports_lazily(name: str) -> None:
    """The file lists the names twice: for type checkers, and for importing them when they are used."""
    package = importlib.import_module(name)
    declared = set()
    for node in ast.walk(ast.parse(inspect.getsource(package))):
        if isinstance(node, ast.AnnAssign):
            declared.add(ast.unparse(node.target))
        elif isinstance(node, ast.ImportFrom):
            for each in {alias.name for alias in node.names} & set(package.__all__):
                assert getattr(package, each) is getattr(importlib.import_module(node.module), each)
                declared.add(each)
    assert declared == set(package.__all__) - {"__version__"}
    assert dir(package) == sorted(package.__all__)


@pytest.mark.parametrize("name", LAZY)
def test_no_module_hides_a_name_that_its_package_exports_lazily(name: str) -> None:
    """Importing a module makes it an attribute of its package, so `__getattr__` would not be asked."""
    package = importlib.import_module(name)
    assert not {module.name for module in pkgutil.iter_modules(package.__path__)} & set(package.__all__)


def test_a_module_is_an_attribute_of_its_package_before_it_is_imported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    messages = importlib.import_module("oarlock.raft.messages")
    monkeypatch.delattr(oarlock.raft, "messages")
    assert oarlock.raft.messages is messages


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
    """The exceptions export names, hide tokens, or are shared by the adapters and follow the same rule."""
    public = ("oarlock.batteries", "oarlock.errors", "oarlock.sync", "oarlock.sync.budgets")
    package = Path(oarlock.__file__).parent
    for path in (*(package / adapter).rglob("*.py"), package / "sync/budgets.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            module = node.module if isinstance(node, ast.ImportFrom) else ""
            if module.startswith("oarlock.") and not module.startswith(f"oarlock.{adapter}"):
                assert module in (*public, "oarlock._exports", "oarlock.host.redaction"), path
                assert not [each.name for each in node.names if each.name.startswith("_")], path


@pytest.mark.parametrize("name", ["oarlock", "oarlock.sync"])
def test_the_annotations_of_public_names_can_be_evaluated(name: str) -> None:
    """Frameworks call `inspect.signature`, which fails on a name that only type checkers import."""
    package = importlib.import_module(name)
    for item in (getattr(package, each) for each in package.__all__):
        methods = inspect.getmembers_static(item, inspect.isfunction) if inspect.isclass(item) else []
        public = [method for key, method in methods if key == "__init__" or not key.startswith("_")]
        for each in filter(callable, (item, *public)):
            assert isinstance(inspect.get_annotations(each), dict)
