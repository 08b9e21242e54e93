"""Tells a user which extra is missing, and how to install it.

The extra `etcd` is checked at the entrances: the commands of the etcd server, and the import of its client.
Their modules import what they need as usual.
"""

from collections.abc import Iterable
from importlib.util import find_spec

ETCD_CLIENT = ("google.protobuf",)
"""The only module of the extra `etcd` that the client imports."""
ETCD = (*ETCD_CLIENT, "bcrypt", "jwt", "lmdb", "yaml")


class MissingExtra(ModuleNotFoundError):
    """A module of an extra is not installed. The command line reports this in one line."""


def needs_extra(what: str, extra: str) -> str:
    """Return the message that `what` needs an extra."""
    # The line names a directory, because a package `oarlock` on an index would be somebody else's.
    return (
        f'{what} needs the extra `{extra}`: in a copy of Oarlock\'s repository, run pip install ".[{extra}]"'
    )


def first_missing(modules: Iterable[str]) -> str | None:
    """Return the first of these modules that is not installed, without importing them."""
    for name in modules:
        try:
            if find_spec(name) is None:
                return name
        except ModuleNotFoundError:  # Its package is missing, too.
            return name
        except ValueError:  # It is loaded, but has no specification, as when a test has replaced it.
            continue
    return None


def require_etcd(what: str, modules: Iterable[str] = ETCD) -> None:
    """Raise `MissingExtra` unless these modules of the extra `etcd`, which `what` needs, are installed."""
    if missing := first_missing(modules):
        raise MissingExtra(needs_extra(what, "etcd"), name=missing)
