"""`run_lazy_imports`: runs the `lazy import` statements behind the names that a function uses.

Until its first use, such a name holds only a placeholder. An analysis that stopped there would miss the
imported code, and its result would depend on what the process happens to have used so far.
"""

from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Any

from oarlock.machine.analysis.contents import (
    LazyImport,
    awaits_import,
    globals_of,
    is_known_library,
    loaded_module,
)
from oarlock.machine.analysis.uses import codes_in


def run_lazy_imports(function: FunctionType) -> bool:
    """Bind the lazy names that a function reads from any module. Return whether there were any."""
    names = sorted({name for code in codes_in(function.__code__) for name in code.co_names})
    scopes, has_bound = [function.__globals__], False
    for scope in scopes:
        for name in names:
            with suppress(Exception):  # The function may expect that, as for an optional dependency.
                has_bound |= _bind(scope, name)
            if issubclass(type(value := scope.get(name)), ModuleType):
                inner = globals_of(value)
                if not is_known_library(inner.get("__name__", "")) and all(inner is not e for e in scopes):
                    scopes.append(inner)
    return has_bound


def run_lazy_import(module: str, name: str) -> None:
    """Bind one name of a loaded module, if the module imports it lazily."""
    with suppress(Exception):
        _bind(globals_of(loaded_module(module)), name)


def _bind(scope: dict[str, Any], name: str) -> bool:
    if type(scope.get(name)) is LazyImport:
        scope[name] = scope[name].resolve()
        return True
    # After `lazy import shop.prices`, the package lacks the attribute until that is read.
    if name not in scope and "__path__" in scope and awaits_import(f"{scope['__name__']}.{name}"):
        scope[name] = getattr(loaded_module(scope["__name__"]), name)
        return True
    return False
