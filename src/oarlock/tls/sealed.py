"""A TLS context that trusts only the configured authorities, even if a library has patched `ssl`.

truststore, which pip-system-certs activates, replaces `ssl.SSLContext` with a class that also trusts the
system's authorities. gevent and eventlet replace that class, too, and some programs replace its methods. A
patch may arrive at any time. So `SealedContext` derives from the original class, and is configured through
that class's base in C, which cannot be patched.
"""

import _ssl
import ssl
import sys
from typing import TYPE_CHECKING, Any, Self

from oarlock.errors import UsageError

_Native: Any = _ssl._SSLContext
if TYPE_CHECKING:
    _Original = ssl.SSLContext
else:
    _Original = next(each for each in _Native.__subclasses__() if each.__module__ == "ssl")

_GREEN_MODULES = ("gevent.ssl", "eventlet.green.ssl")


class UnsafePatch(ssl.SSLError):
    """A patch of `ssl` has created a connection that may trust other authorities."""

    reason = ""

    def __str__(self) -> str:
        return str(self.args[0])


class SealedContext(_Original):
    """A TLS context that gets its authorities from `trust_only`, and ignores all later changes."""

    _sealed_trust: tuple[object, ...] | None = None

    # These run before `trust_only`, which would seal whatever a patch of them has added.
    load_cert_chain = _Native.load_cert_chain
    set_ciphers = _Native.set_ciphers

    def __new__(cls, protocol: int) -> Self:
        context: Self = _Native.__new__(cls, protocol)
        return context

    def __init__(self, protocol: int) -> None:
        """Skip any initializer that a patch has added to the original class."""

    def __setattr__(self, name: str, value: object) -> None:
        # The original's setters look up `ssl.SSLContext`, and recurse forever once that is a subclass.
        setting: Any = vars(_Native).get(name)
        if not hasattr(setting, "__set__"):
            super().__setattr__(name, value)
        elif self._sealed_trust is None:
            setting.__set__(self, value)

    def trust_only(self, *, cafile: str | None = None, cadata: str | None = None) -> None:
        """Require a certificate of these authorities from the other end. This completes the configuration.

        Raises:
            OSError: The authorities cannot be loaded.
            UsageError: A patch of `ssl` circumvents this context.
        """
        _Native.load_verify_locations(self, cafile=cafile, cadata=cadata)
        self.verify_mode = ssl.CERT_REQUIRED
        self._sealed_trust = self._trust()
        is_server = self.protocol == ssl.PROTOCOL_TLS_SERVER
        try:
            self.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), is_server, None if is_server else "localhost")
        except UnsafePatch as error:
            raise UsageError(str(error)) from None

    def load_verify_locations(self, *args: Any, **kwargs: Any) -> None:
        """Ignore the authorities that a patch adds."""

    def set_default_verify_paths(self) -> None:
        """Ignore the system's authorities."""

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        connection = super().wrap_bio(*args, **kwargs)
        if not self._governs(connection):
            raise _unsafe(_Original.wrap_bio)
        return connection

    def wrap_socket(self, *args: Any, **kwargs: Any) -> ssl.SSLSocket:
        wrap = _Original.wrap_socket
        if ssl.SSLSocket.__module__ in _GREEN_MODULES:  # The original cannot wrap a green socket.
            self.sslsocket_class = ssl.SSLSocket
            wrap = sys.modules[ssl.SSLSocket.__module__].SSLContext.wrap_socket
        connection = wrap(self, *args, **kwargs)
        if not self._governs(connection):
            connection.close()
            raise _unsafe(wrap)
        return connection

    def _governs(self, connection: ssl.SSLObject | ssl.SSLSocket) -> bool:
        """Return whether a new connection verifies the other end as `trust_only` has demanded."""
        if self._sealed_trust is None:
            return True
        return connection.context is self and self._trust() == self._sealed_trust

    def _trust(self) -> tuple[object, ...]:
        settings = (_Native.verify_mode, _Native.verify_flags, _Native.check_hostname)
        return _Native.cert_store_stats(self), *(each.__get__(self) for each in settings)


def _unsafe(method: object) -> UnsafePatch:
    # A wrapper often copies the name and the module of the original, but its code tells where it is from.
    code = getattr(method, "__code__", None)
    patch = f"{code.co_qualname} in {code.co_filename}" if code else repr(method)
    return UnsafePatch(
        f"the ssl module is patched, and {patch} may trust authorities other than the configured ones: "
        "remove that patch"
    )
