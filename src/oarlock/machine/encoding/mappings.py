"""The classes that are encoded as maps. A `frozendict` is one of them, although it is no `dict`."""

import builtins
from typing import Any

# The lab runs in Pyodide, whose Python 3.14 lacks this class.
FrozenDict: Any = getattr(builtins, "frozendict", type("frozendict", (), {}))
MAPPINGS: tuple[type[dict[Any, Any]], ...] = (dict, FrozenDict)


def thawed(value: Any) -> Any:
    """Return the items of a `frozendict` as a `dict`, and any other value as it is."""
    return dict(value) if type(value) is FrozenDict else value
