"""Checks what only Pydantic knows of a type outside a model, such as `PositiveInt` or its dataclasses."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from importlib.util import find_spec
from typing import Any

from oarlock.machine.values.tags import SEQUENCES, alternative_for
from oarlock.machine.values.type_tree import Kind, Tree


def constraints_test(tree: Tree) -> Callable[[Any], None] | None:
    """Return a function that raises `ValueError` for an invalid decoded value, or None if all are valid."""
    if not _has_constraints(tree) or find_spec("pydantic") is None:
        return None

    def validate(value: Any) -> None:
        left = [(tree, value)]
        while left:
            inner, each = left.pop()
            if _is_constrained(inner):
                _validate(inner, each)
            left += [pair for pair in _inside(inner, each) if _has_constraints(pair[0])]

    return validate


def _has_constraints(tree: Tree) -> bool:
    if "constraints" not in tree.memo:
        tree.memo["constraints"] = any(map(_is_constrained, tree.walk(into_models=False)))
    return bool(tree.memo["constraints"])


def _is_constrained(tree: Tree) -> bool:
    if tree.kind is Kind.RECORD:
        return not tree.is_model and "__pydantic_validator__" in vars(tree.cls)
    return any(
        type(each).__module__.partition(".")[0] in ("pydantic", "annotated_types") for each in tree.metadata
    )


def _inside(tree: Tree, value: Any) -> Iterator[tuple[Tree, Any]]:
    if tree.kind is Kind.CHOICE:
        if (alternative := alternative_for(tree, value)) is not None:
            yield alternative, value
    elif tree.kind is Kind.RECORD and not (tree.is_model or _is_constrained(tree)):
        fields = tree.record.read(value)
        yield from ((inner, fields[key]) for key, (_, inner) in tree.fields.items() if key in fields)
    elif tree.kind is Kind.PAIRS and isinstance(value, dict):
        yield from ((tree.inner[0], key) for key in value)
        yield from ((tree.inner[1], each) for each in value.values())
    elif tree.kind in (Kind.ITEMS, Kind.PLACES) and isinstance(value, SEQUENCES):
        yield from zip(tree.inner * (1 if tree.kind is Kind.PLACES else len(value)), value, strict=False)


def _validate(tree: Tree, value: Any) -> None:
    """Raise `ValueError` if Pydantic rejects a value. What a validator makes of the value is discarded."""
    import pydantic

    if tree.kind is Kind.RECORD:
        tree = tree.for_class(type(value)) or tree
        fields = tree.cls.__pydantic_fields__
        value = {name: getattr(value, name) for name, each in fields.items() if each.init is not False}
    try:
        if "validator" not in tree.memo:
            tree.memo["validator"] = pydantic.TypeAdapter(tree.annotation)
        tree.memo["validator"].validate_python(value, by_alias=False, by_name=True)
    except pydantic.ValidationError as error:
        first = error.errors(include_url=False)[0]
        raise ValueError(
            ": ".join([*filter(None, [".".join(map(str, first["loc"]))]), first["msg"]])
        ) from None
    except (pydantic.PydanticUserError, TypeError, AttributeError):
        pass  # Pydantic does not know the type, or a validator expects raw input instead of its own result.
