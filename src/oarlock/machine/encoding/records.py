"""`Record`: the fields of a dataclass, attrs class, `Struct`, `TypedDict`, named tuple or Pydantic model."""

import dataclasses
import enum
import typing
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

import msgspec
from msgspec import NODEFAULT

from oarlock.machine.annotations import expanded, is_misread
from oarlock.machine.encoding.former_names import former_names
from oarlock.machine.encoding.model_fields import annotation_of
from oarlock.machine.encoding.pydantic_models import Incomplete, is_model
from oarlock.machine.encoding.type_variables import class_hints
from oarlock.machine.instructions import stored_attributes


class Style(enum.Enum):
    DATACLASS = enum.auto()
    ATTRS = enum.auto()
    STRUCT = enum.auto()
    TYPED_DICT = enum.auto()
    NAMED_TUPLE = enum.auto()
    MODEL = enum.auto()


class Field(NamedTuple):
    name: str
    key: str
    """The name under which msgspec or Pydantic encodes the field."""
    annotation: Any
    required: bool
    default: Any = NODEFAULT
    factory: Any = NODEFAULT


def style_of(cls: Any) -> Style | None:
    """Return which kind of record a class is, or None."""
    if not isinstance(cls, type):
        return None
    if issubclass(cls, msgspec.Struct):
        return Style.STRUCT
    if issubclass(cls, dict):
        return Style.TYPED_DICT if hasattr(cls, "__total__") else None
    if issubclass(cls, tuple):
        return Style.NAMED_TUPLE if hasattr(cls, "_fields") else None
    if hasattr(cls, "__dataclass_fields__"):
        return Style.DATACLASS
    if hasattr(cls, "__attrs_attrs__"):
        return Style.ATTRS
    return Style.MODEL if is_model(cls) else None


class Record:
    """Takes the instances of one class apart, and builds them as msgspec would.

    Args:
        annotation: The class, with its type arguments if it is generic.

    Attributes:
        has_code: Whether building an instance runs the application's code, which may change or reject it.
        has_aliases: Whether `fields` has other annotations than the class, whose own ones msgspec reads.
        is_misread: Whether msgspec would take one of those for another type.
        aliased: Those annotations of the class.
        computed: The attributes that `__post_init__` assigns.
        stored_keys: The stored name of each renamed field, by its key. A record that is stored by position
            has none.
        current_keys: The key of each renamed field, by its former name.

    Raises:
        TypeError, NameError: The fields' annotations cannot be used.
    """

    def __init__(self, annotation: Any, style: Style) -> None:
        self.cls: Any = typing.get_origin(annotation) or annotation
        self.style = style
        written = _FIELDS[style](annotation, self.cls)
        self.fields = [each._replace(annotation=_expanded(each, style)) for each in written]
        self.aliased = _aliased(written, self.fields)
        self.has_aliases, self.is_misread = bool(self.aliased), any(map(is_misread, self.aliased))
        self.names = frozenset(each.name for each in self.fields)
        config: Any = getattr(self.cls, "__struct_config__", None)
        self.by_position: bool = style is Style.NAMED_TUPLE or (config is not None and config.array_like)
        self.current_keys = _current_keys(self.cls, self.fields)
        self.stored_keys = {} if self.by_position else {key: each for each, key in self.current_keys.items()}
        self.closed: bool = config is not None and config.forbid_unknown_fields
        self.own_tag: tuple[str, Any] | None = None
        """The field and the value with which msgspec tags a `Struct`."""
        if config is not None and config.tag is not None:
            self.own_tag = config.tag_field, config.tag
        self._hook = _hook_of(self.cls, style)
        self._validated = [each for each in getattr(self.cls, "__attrs_attrs__", ()) if each.validator]
        hooks = [vars(base).get(name) for base in self.cls.__mro__ for name in _HOOKS.values()]
        self.computed = [name for hook in hooks for name in _assigned_by(hook)]
        self.has_code = style is Style.MODEL or self._hook is not None or bool(self._validated)

    def read(self, value: Any) -> dict[str, Any]:
        """Return the fields that an instance has, or a dictionary in its place, by their stored names."""
        if isinstance(value, Mapping):
            return dict(value)
        found = ((each.key, getattr(value, each.name, msgspec.UNSET)) for each in self.fields)
        return {key: each for key, each in found if each is not msgspec.UNSET}

    def build(self, given: dict[str, Any], *, verbatim: bool, resets: bool = True) -> Any:
        """Return an instance, given its fields by name. Models are not built here.

        Args:
            verbatim: Whether the fields keep their values, even if the class's code changes or rejects them.
            resets: If False, `verbatim` only overrules a rejection.
        """
        if missing := [each.key for each in self.fields if each.required and each.name not in given]:
            raise msgspec.ValidationError(f"Object missing required field `{missing[0]}`")
        if self.style is Style.TYPED_DICT:
            return given
        if self.style is Style.NAMED_TUPLE:
            return tuple.__new__(self.cls, [given.get(each.name, each.default) for each in self.fields])
        value = (self._build_struct if self.style is Style.STRUCT else self._build_object)(given, verbatim)
        for name, each in given.items() if verbatim and resets and self.has_code else ():
            self.assign(value, name, each)
        return value

    def has_filled_fields(self, value: Any, given: Mapping[str, Any]) -> bool:
        """Whether a field that was not given to `build` has something else than its default."""
        others = [each for each in self.fields if each.name not in given and not each.name.startswith("_")]
        return any(getattr(value, each.name, None) != _new(each) for each in others)

    def assign(self, value: Any, name: str, new: Any) -> None:
        """Set a field of an instance, even of a frozen one."""
        if self.style is Style.STRUCT:
            msgspec.structs.force_setattr(value, name, new)
        else:
            object.__setattr__(value, name, new)

    def _build_object(self, given: dict[str, Any], verbatim: bool) -> Any:
        value = self.cls.__new__(self.cls)
        if self.style is Style.ATTRS and hasattr(value, "__attrs_pre_init__"):
            value.__attrs_pre_init__()
        for field in self.fields:
            object.__setattr__(value, field.name, given[field.name] if field.name in given else _new(field))
        try:
            for attribute in () if verbatim else self._validated:
                attribute.validator(value, attribute, getattr(value, attribute.name))
            if self._hook is not None:
                self._hook(value)
        except Exception as error:
            if not verbatim:
                raise
            self._check_whole(value, error)
        return value

    def _build_struct(self, given: dict[str, Any], verbatim: bool) -> Any:
        try:
            value = self.cls(**given)
        except Exception as error:
            # Nothing creates a `Struct` without its `__post_init__`, but that method's frame still holds it.
            value = _instance_in(error, self.cls) if verbatim else None
            if value is None:
                raise
            self._check_whole(value, error)
        return value

    def _check_whole(self, value: Any, error: Exception) -> None:
        """Raise unless an instance has all attributes that its hook assigns, although the hook has failed."""
        if isinstance(error, MemoryError | RecursionError):
            raise error
        if not all(hasattr(value, name) for name in self.computed):
            raise Incomplete from error


_HOOKS = {Style.DATACLASS: "__post_init__", Style.STRUCT: "__post_init__", Style.ATTRS: "__attrs_post_init__"}


def _aliased(written: list[Field], expanded: list[Field]) -> list[Any]:
    """Return those annotations of some fields that have aliases."""
    pairs = zip(written, expanded, strict=True)
    return [each.annotation for each, plain in pairs if each.annotation is not plain.annotation]


def _expanded(field: Field, style: Style) -> Any:
    return field.annotation if style is Style.MODEL else expanded(field.annotation)


def _current_keys(cls: Any, fields: list[Field]) -> dict[str, str]:
    former, keys = former_names(cls), {each.key for each in fields}
    renamed = {former[each.name]: each.key for each in fields if each.name in former}
    return {stored: key for stored, key in renamed.items() if stored not in keys}


def _hook_of(cls: Any, style: Style) -> Callable[[Any], Any] | None:
    return getattr(cls, _HOOKS[style], None) if style in _HOOKS else None


def _assigned_by(function: Any) -> list[str]:
    return stored_attributes(function.__code__) if hasattr(function, "__code__") else []


def _instance_in(error: Exception, cls: type) -> Any:
    """Return the instance whose method has raised an exception, or None."""
    traceback = error.__traceback__
    if traceback is None or traceback.tb_next is None:
        return None
    frame = traceback.tb_next.tb_frame
    found = frame.f_locals.get(frame.f_code.co_varnames[0]) if frame.f_code.co_argcount else None
    return found if type(found) is cls else None


def _new(field: Field) -> Any:
    return field.default if field.factory is NODEFAULT else field.factory()


def _field(name: str, annotation: Any, default: Any, factory: Any, key: str = "") -> Field:
    return Field(name, key or name, annotation, default is NODEFAULT is factory, default, factory)


def _dataclass_fields(annotation: Any, cls: Any) -> list[Field]:
    hints, missing = class_hints(annotation), dataclasses.MISSING
    if any(isinstance(each, dataclasses.InitVar) or each is dataclasses.InitVar for each in hints.values()):
        raise TypeError("dataclasses with `InitVar` fields are not supported")
    return [
        _field(
            each.name,
            hints[each.name],
            NODEFAULT if each.default is missing else each.default,
            NODEFAULT if each.default_factory is missing else each.default_factory,
        )
        for each in dataclasses.fields(cls)
    ]


def _attrs_fields(annotation: Any, cls: Any) -> list[Field]:
    from attr import NOTHING  # It is installed, because it has made the class.

    hints, fields = class_hints(annotation), []
    for each in cls.__attrs_attrs__:
        if getattr(each.default, "takes_self", False):
            raise TypeError("default factories with `takes_self=True` are not supported")
        factory = each.default.factory if hasattr(each.default, "takes_self") else NODEFAULT
        default = NODEFAULT if each.default is NOTHING or factory is not NODEFAULT else each.default
        fields.append(_field(each.name, hints.get(each.name, Any), default, factory))
    return fields


def _struct_fields(annotation: Any, cls: Any) -> list[Field]:
    return [
        _field(each.name, each.type, each.default, each.default_factory, each.encode_name)
        for each in msgspec.structs.fields(annotation)
    ]


def _typed_dict_fields(annotation: Any, cls: Any) -> list[Field]:
    fields = []
    for name, hint in class_hints(annotation).items():
        # `__required_keys__` overlooks both qualifiers in annotations that are strings.
        qualifier = typing.get_origin(expanded(hint))
        required = qualifier is typing.Required or (
            name in cls.__required_keys__ and qualifier is not typing.NotRequired
        )
        fields.append(Field(name, name, hint, required))
    return fields


def _named_tuple_fields(annotation: Any, cls: Any) -> list[Field]:
    hints, defaults = class_hints(annotation), cls._field_defaults
    return [
        _field(name, hints.get(name, Any), defaults.get(name, NODEFAULT), NODEFAULT) for name in cls._fields
    ]


def _model_fields(annotation: Any, cls: Any) -> list[Field]:
    fields = cls.model_fields.items()
    return [Field(name, name, annotation_of(each), each.is_required()) for name, each in fields]


_FIELDS = {
    Style.DATACLASS: _dataclass_fields,
    Style.ATTRS: _attrs_fields,
    Style.STRUCT: _struct_fields,
    Style.TYPED_DICT: _typed_dict_fields,
    Style.NAMED_TUPLE: _named_tuple_fields,
    Style.MODEL: _model_fields,
}
