"""Translates Oarlock's errors into those on which kombu acts."""

from collections.abc import Iterator
from contextlib import contextmanager

from kombu import exceptions

from oarlock.celery.clusters import is_full
from oarlock.errors import RequestError, WrongVersion


@contextmanager
def as_kombu_errors() -> Iterator[None]:
    """Raise a connection error, after which kombu tries again, only if that cannot repeat a command."""
    try:
        yield
    except RequestError as error:
        if error.outcome_unknown or is_full(error) or isinstance(error, WrongVersion):
            raise exceptions.OperationalError(str(error)) from error
        raise exceptions.ConnectionError(str(error)) from error


@contextmanager
def as_connection_errors() -> Iterator[None]:
    """Like `as_kombu_errors`, for calls that may be repeated."""
    try:
        yield
    except WrongVersion:
        raise
    except RequestError as error:
        raise exceptions.ConnectionError(str(error)) from error
