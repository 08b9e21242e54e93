"""`Options`: the `OPTIONS` of a backend in the setting `TASKS`."""

import os
from collections.abc import Mapping
from datetime import timedelta
from typing import Annotated, Any

import msgspec
from django.core.exceptions import ImproperlyConfigured

_Seconds = Annotated[float, msgspec.Meta(gt=0, le=1e9)]


class Options(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, rename="upper"):
    """The options of one backend. The guide to Django's tasks describes them."""

    prefix: Annotated[str, msgspec.Meta(min_length=1, max_length=100)]
    cluster: str | tuple[str, ...] | None = None
    timeout: _Seconds = 10.0
    result_ttl: _Seconds = 86_400.0
    result_budget: Annotated[int, msgspec.Meta(gt=0)] = 128 << 20


# Built once, because threads must not build decoders concurrently. Numbers from the environment are strings.
_decode = msgspec.json.Decoder(Options, strict=False).decode


def read_options(alias: str, given: Mapping[str, Any]) -> Options:
    """Validate a backend's options. Raises `ImproperlyConfigured`."""
    plain = {"PREFIX": f"django/{alias}"} | {name: _plain(value) for name, value in given.items()}
    try:
        return _decode(msgspec.json.encode(plain))
    except (msgspec.ValidationError, TypeError) as error:
        names = ", ".join(Options.__struct_encode_fields__)
        raise ImproperlyConfigured(f"TASKS[{alias!r}]['OPTIONS']: {error}. The options are {names}") from None


def _plain(value: object) -> object:
    if isinstance(value, timedelta):
        return value.total_seconds()
    return os.fspath(value) if isinstance(value, os.PathLike) else value
