"""`OwnFile`: the file of a running member, which takes effect only in versions that work."""

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from oarlock.errors import UsageError
from oarlock.host.text_files import read_text
from oarlock.library.config_files import Credentials, MemberFile, parse_file
from oarlock.ready.files import hosts_of
from oarlock.tls import Certificates
from oarlock.tls.authority import expiry
from oarlock.tls.trial import trial_handshake

_log = logging.getLogger("oarlock.library")

_LIVE_KEYS = ("tls", "client_tokens", "admin_tokens")
_ORIGIN_KEYS = ("initial_cluster", "join", "peer_url")
"""These only matter to a member without data, or to one that has moved."""
_RETRY_SECONDS = 1.0
"""A verdict is repeated this often, because it depends on the clock."""


class OwnFile:
    """Holds the last version of a member's file that worked, and examines each new one.

    The first version is used even if its certificate does not work: there is no other, and a member that
    runs can be given a better one.

    Args:
        check: Raises `UsageError` if a member could not be created from a version.

    Attributes:
        first: The version with which the process has started.
        credentials: The tokens and certificates of the version in use.
        rejected: Why the file on disk is not the version in use, or "".
    """

    def __init__(self, path: Path, check: Callable[[MemberFile], object]) -> None:
        self.path = path
        self._check = check
        self._text = read_text(path)
        self.first = self._in_use = parse_file(self._text, path, MemberFile)
        self._hosts = hosts_of(self.first)
        self.credentials = Credentials.of(str(path), self.current)
        self.rejected = ""
        self._retry_at = 0.0
        self._problem, self._problem_until = "", 0.0

    def current(self) -> MemberFile:
        """Return the version in use, which is that on disk if it works."""
        try:
            text = read_text(self.path)
        except UsageError as error:
            self._text, self.rejected = "", str(error)
            return self._in_use
        if text != self._text or (self.rejected and time.monotonic() >= self._retry_at):
            self._text, self._retry_at = text, time.monotonic() + _RETRY_SECONDS
            try:
                self._adopt(parse_file(text, self.path, MemberFile))
            except UsageError as error:
                self.rejected = str(error)
        return self._in_use

    def _adopt(self, new: MemberFile) -> None:
        if new.name != self.first.name:
            raise UsageError(f"it is the file of the member {new.name!r}")
        self._check(new)
        if new.tls != self._in_use.tls:
            # The other members and the clients may have either version.
            for authorities in (new, self._in_use):
                if problem := self._try(new, authorities):
                    whose = "" if authorities is new else " with the authority that is in use"
                    raise UsageError(f"its certificate does not work{whose}: {problem}")
        if changed := [key for key in _LIVE_KEYS if getattr(new, key) != getattr(self._in_use, key)]:
            _log.info("%s has changed: this member now uses its %s", self.path, " and ".join(changed))
        self._in_use, self.rejected, self._problem_until = new, "", 0.0

    def _try(self, file: MemberFile, authorities: MemberFile) -> str:
        own, trusted = (Credentials.fixed(str(self.path), each) for each in (file, authorities))
        return trial_handshake(
            Certificates(cert_file=own, key_file=own, trusted_ca_file=trusted), self._hosts
        )

    def certificate_problem(self) -> str:
        """Return why the certificate in use does not work, or ""."""
        if time.monotonic() >= self._problem_until:
            self._problem = self._try(self._in_use, self._in_use)
            self._problem_until = time.monotonic() + 10 * _RETRY_SECONDS
        return self._problem

    def certificate_days(self) -> float | None:
        """Return the days until the certificate in use expires; None if there is none."""
        with suppress(UsageError, ValueError):
            return (expiry(Credentials.fixed(str(self.path), self._in_use)) - time.time()) / 86400
        return None

    def needs_restart(self) -> tuple[str, ...]:
        """Return the keys whose new values take effect at the next start."""
        keys = (key for key in MemberFile.__struct_fields__ if key not in (*_LIVE_KEYS, *_ORIGIN_KEYS))
        return tuple(key for key in keys if getattr(self._in_use, key) != getattr(self.first, key))
