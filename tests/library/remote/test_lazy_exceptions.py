"""An exception that the state machine's module imports lazily arrives as itself."""

import sys
from importlib import import_module

import pytest

from oarlock.library.remote.failures import any_imported, known_to, with_lazy_imports

SHOP = """
import oarlock
lazy from {errors} import SoldOut

class Shop(oarlock.StateMachine):
    pass
"""


@pytest.mark.parametrize("finder", [known_to, lambda machines: with_lazy_imports(any_imported, machines)])
def test_only_the_lazy_import_of_the_wanted_name_runs(finder, tmp_path, monkeypatch) -> None:
    errors = f"errors_of_{tmp_path.name}"  # The classes of another run may still exist.
    (tmp_path / "lazy_shop.py").write_text(SHOP.format(errors=errors))
    (tmp_path / f"{errors}.py").write_text("class SoldOut(Exception): pass\nclass Other(Exception): pass")
    monkeypatch.syspath_prepend(tmp_path)
    try:
        find = finder([import_module("lazy_shop").Shop()])
        assert find(errors, "Other") is None
        assert errors not in sys.modules
        assert find(errors, "SoldOut") is sys.modules[errors].SoldOut
    finally:
        for name in ("lazy_shop", errors):
            sys.modules.pop(name, None)
