"""Checks what only Pydantic knows of a type outside a model, such as `PositiveInt` or its dataclasses.

A decoded value is the result of validation, not its input. So validators that parse or transform their input
are left out: they might reject their own result.
"""

from collections.abc import Callable, Iterable, Iterator
from importlib.util import find_spec
from typing import Annotated, Any

from oarlock.machine.encoding.mappings import MAPPINGS
from oarlock.machine.encoding.model_fields import metadata_of
from oarlock.machine.encoding.records import Style
from oarlock.machine.encoding.tags import SEQUENCES, alternative_for
from oarlock.machine.encoding.type_tree import Kind, Tree, with_subclasses

_CHECKS = frozenset(["AfterValidator", "AllowInfNan", "UuidVersion", "_PydanticGeneralMetadata"])
"""The names of the metadata of Pydantic that can judge a valid value."""
_NEUTRAL = frozenset(["FieldInfo", "Strict", "Discriminator", "PlainSerializer", "WithJsonSchema"])


def constraints_test(tree: Tree) -> Callable[[Any], None] | None:
    """Return a function that raises `ValueError` for an invalid decoded value, or None if all are valid."""
    declared = {each.cls for each in tree.records}
    subclasses = [each for each in with_subclasses(tree) if each.cls not in declared]
    if not any(map(_has_constraints, [tree, *subclasses])) or find_spec("pydantic") is None:
        return None

    def validate(value: Any) -> None:
        left = [(tree, value, False)]
        while left:
            inner, each, is_validated = left.pop()
            if inner.kind is Kind.RECORD and type(each) is not inner.cls and not isinstance(each, dict):
                inner, is_validated = inner.for_class(type(each)) or inner, False
            if not is_validated:
                _validate(inner, each)
            is_validated |= inner.is_model
            for below, one in _inside(inner, each):
                if below.records or (not is_validated and _has_constraints(below)):
                    left.append((below, one, is_validated))

    return validate


def has_validators(record: Tree) -> bool:
    """Whether the application's code, or the clock, has a say in decoding a class."""
    if not record.is_model:
        return record.record.has_code
    cls, decorators = record.cls, record.cls.__pydantic_decorators__
    if decorators.field_validators or decorators.model_validators or decorators.validators:
        return True
    metadata = [each for field in cls.model_fields.values() for each in metadata_of(field)]
    metadata += [each for inner in record.walk() for each in inner.metadata]
    classes = [*map(type, metadata), *(inner.cls for inner in record.walk())]
    names = [getattr(each, "__name__", "") for each in classes]
    return cls.__pydantic_post_init__ is not None or any(
        name.endswith("Validator") or name.startswith(("FutureDate", "PastDate")) for name in names
    )


def has_only_instances(tree: Tree, value: Any) -> bool:
    """Whether each record in a value is an instance of its class, and not input for its constructor."""
    left = [(tree, value)]
    while left:
        tree, value = left.pop()
        if tree.kind is Kind.RECORD:
            if not isinstance(value, dict if tree.record.style is Style.TYPED_DICT else tree.cls):
                return False
            tree = tree if isinstance(value, dict) else tree.for_class(type(value)) or tree
        left += [(inner, each) for inner, each in _inside(tree, value) if inner.records]
    return True


def _has_constraints(tree: Tree) -> bool:
    if "constraints" not in tree.memo:
        inside = tree.walk(into_models=False)
        tree.memo["constraints"] = any(_is_dataclass(each) or _checks(each.metadata) for each in inside)
    return bool(tree.memo["constraints"])


def _is_dataclass(tree: Tree) -> bool:
    """Whether a type is one of Pydantic's dataclasses."""
    return tree.kind is Kind.RECORD and not tree.is_model and "__pydantic_fields__" in vars(tree.cls)


def _flattened(metadata: Iterable[Any]) -> list[Any]:
    """Return the metadata that concerns Pydantic, with the constraints inside each `Field`."""
    found = []
    for each in metadata:
        if type(each).__module__.partition(".")[0] in ("pydantic", "annotated_types"):
            found += [each, *(each.metadata if type(each).__name__ == "FieldInfo" else ())]
    return found


def _is_check(item: Any) -> bool:
    if type(item).__name__ == "StringConstraints":
        return not (item.to_upper or item.to_lower or item.strip_whitespace)
    return type(item).__module__ == "annotated_types" or type(item).__name__ in _CHECKS


def _checks(metadata: Iterable[Any]) -> list[Any]:
    return list(filter(_is_check, _flattened(metadata)))


def _takes_own_result(tree: Tree) -> bool:
    """Whether a dataclass of Pydantic can be validated again, because nothing in it parses its input."""
    decorators = tree.cls.__pydantic_decorators__
    validators = [*decorators.field_validators.values(), *decorators.model_validators.values()]
    metadata = _flattened(each for inner in tree.walk() for each in inner.metadata)
    return (
        all(each.info.mode == "after" for each in validators)
        and all(_is_check(each) or type(each).__name__ in _NEUTRAL for each in metadata)
        and all(each is tree or not _is_dataclass(each) for each in tree.records)
    )


def _inside(tree: Tree, value: Any) -> Iterator[tuple[Tree, Any]]:
    if tree.kind is Kind.CHOICE:
        if (alternative := alternative_for(tree, value)) is not None:
            yield alternative, value
    elif tree.kind is Kind.RECORD:
        fields = tree.record.read(value)
        yield from ((inner, fields[key]) for key, (_, inner) in tree.fields.items() if key in fields)
    elif tree.kind is Kind.PAIRS and isinstance(value, MAPPINGS):
        yield from ((tree.inner[0], key) for key in value)
        yield from ((tree.inner[1], each) for each in value.values())
    elif tree.kind in (Kind.ITEMS, Kind.PLACES) and isinstance(value, SEQUENCES):
        yield from zip(tree.inner * (1 if tree.kind is Kind.PLACES else len(value)), value, strict=False)


def _validate(tree: Tree, value: Any) -> None:
    """Raise `ValueError` if Pydantic rejects a value. What a validator makes of the value is discarded."""
    import pydantic

    if "validator" not in tree.memo:
        try:
            tree.memo["validator"] = _validator(tree)
        except pydantic.PydanticUserError:  # Pydantic does not know a type.
            tree.memo["validator"] = None
    if tree.memo["validator"] is None or value is None:
        return
    try:
        tree.memo["validator"](value)
    except pydantic.ValidationError as error:
        first = error.errors(include_url=False)[0]
        place = ".".join(map(str, first["loc"]))
        raise ValueError(f"{place}: {first['msg']}" if place else first["msg"]) from None
    except TypeError as error:
        raise ValueError(str(error)) from None


def _validator(tree: Tree) -> Callable[[Any], Any] | None:
    import pydantic

    def checked(metadata: Iterable[Any]) -> Callable[[Any], Any] | None:
        checks = _checks(metadata)
        return pydantic.TypeAdapter(Annotated[Any, *checks]).validate_python if checks else None

    if not _is_dataclass(tree):
        return checked(tree.metadata)
    fields = {name: each for name, each in tree.cls.__pydantic_fields__.items() if each.init is not False}
    if _takes_own_result(tree):
        whole = pydantic.TypeAdapter(tree.cls).validate_python
        options: dict[str, Any] = {"strict": False, "by_alias": False, "by_name": True}
        return lambda value: whole({name: getattr(value, name) for name in fields}, **options)
    tests = {name: test for name, each in fields.items() if (test := checked(metadata_of(each)))}
    return lambda value: [
        test(each) for name, test in tests.items() if (each := getattr(value, name)) is not None
    ]
