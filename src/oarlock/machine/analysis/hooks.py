"""Finds the code that runs when an object is built: constructors, their hooks, and validators."""

import dataclasses
from collections.abc import Collection, Iterator
from inspect import Parameter, getattr_static
from types import FunctionType
from typing import Any, NamedTuple

from oarlock.machine.analysis.uses import CONSTRUCTORS, RESULT, Condition, stores_in
from oarlock.machine.annotations import signature_of
from oarlock.machine.encoding.atoms import ATOMS


class Hook(NamedTuple):
    """A function that may run when an object is built."""

    function: Any
    fills: Collection[str]
    """The fields that it can fill if a call leaves them out."""
    is_method: bool = True
    returns_field: bool = False
    """Whether its result is the value of such a field."""

    def filling_lines(self, function: FunctionType, cls: type, omitted: Collection[str]) -> frozenset[int]:
        """Return the lines whose values go into an omitted field, whatever the rest of the record has.

        Args:
            function: The hook without its decorators.
        """
        wanted = {*omitted} & {*self.fills}
        lines: set[int] = set()
        for store in stores_in(function.__code__):
            filled = wanted if self.returns_field and RESULT in store.targets else wanted & store.targets
            if any(all(self._holds(each, cls, field) for each in store.conditions) for field in filled):
                lines |= store.lines
        return frozenset(lines)

    def _holds(self, condition: Condition, cls: type, field: str) -> bool:
        """Whether leaving a field out surely meets a condition. Anything else may keep the value out."""
        if condition.kind == "other" or condition.subject not in (field, "" if self.returns_field else field):
            return False
        if condition.kind == "absent":
            return True
        parameter = signature_of(cls).parameters.get(field)
        default = Parameter.empty if parameter is None else parameter.default
        return default is None or (condition.kind == "false" and type(default) in ATOMS and not default)


def field_names(cls: type) -> list[str]:
    """Return the fields of a dataclass, model, struct or attrs class, without evaluating annotations."""
    names = [each.name for each in dataclasses.fields(cls)] if dataclasses.is_dataclass(cls) else []
    names += getattr_static(cls, "__pydantic_fields__", ())
    names += [each.name for each in getattr_static(cls, "__attrs_attrs__", ())]
    return [*names, *getattr(cls, "__struct_fields__", ())]


def hooks_of(cls: type) -> Iterator[Hook]:
    """Yield the hooks of a class, including those of libraries."""
    fields = field_names(cls)
    for name in sorted(CONSTRUCTORS):
        for number, hook in enumerate(vars(base)[name] for base in cls.__mro__ if name in vars(base)):
            yield Hook(hook, () if number else fields)  # An overridden one may never run.
    for each in getattr_static(cls, "__attrs_attrs__", ()):
        yield Hook(each.validator, fields)
        yield Hook(each.converter, [each.name], is_method=False, returns_field=True)
    if (decorators := getattr_static(cls, "__pydantic_decorators__", None)) is not None:
        yield from _validators_of(cls, decorators, fields)


def _validators_of(cls: type, decorators: Any, fields: list[str]) -> Iterator[Hook]:
    for name in (*decorators.model_validators, *decorators.root_validators):
        yield Hook(getattr_static(cls, name), fields)
    config = getattr_static(cls, "model_config", None) or getattr_static(cls, "__pydantic_config__", {})
    for field, info in getattr_static(cls, "__pydantic_fields__", {}).items():
        # Pydantic skips the validators of an omitted field, unless it is told otherwise.
        runs = config.get("validate_default") if info.validate_default is None else info.validate_default
        fills = [field] if runs else []
        for name, each in (decorators.field_validators | decorators.validators).items():
            if {field, "*"} & {*each.info.fields}:
                yield Hook(getattr_static(cls, name), fills, returns_field=True)
        for each in info.metadata:
            if type(each).__name__.endswith("Validator"):
                yield Hook(getattr(each, "func", None), fills, is_method=False, returns_field=True)
