"""Keeps a reader from running other code than its member.

A reader inherits all that the member had loaded when the forker was split off. It has to load the rest
itself, from files that a deployment may have replaced since the member read them.
"""

import os
import sys
from types import CodeType

from oarlock.library.context.listeners import ReadListeners
from oarlock.library.shared.readers.messages import Briefing
from oarlock.machine.analysis.contents import file_of
from oarlock.sqlite.store import NeedsMember


class Additions:
    """Follows what the member's process gains. Create it before the split.

    Args:
        warnings: See `Backend.surprises`.
    """

    def __init__(self, warnings: dict[str, str]) -> None:
        self._warnings, self._listeners = warnings, ReadListeners()
        self._modules, self._count = set(sys.modules), len(sys.modules)
        self._files: dict[str, tuple[bytes, str]] = {}
        self._briefing, self._sources = Briefing({}, frozenset(), {}), (0, set[object](), 0)

    def briefing(self) -> Briefing:
        """Return the same object until something changes. Call it often: it notes files as they are now."""
        if len(sys.modules) != self._count:
            modules = set(sys.modules.copy())
            for name in modules - self._modules:
                if (file := os.fsencode(file_of(name))) and name.isprintable():
                    self._files.setdefault(name, (file, _stamp_of(file)))
            self._modules, self._count = modules, len(modules)
        listeners = self._listeners.code()
        if (sources := (len(self._files), listeners, len(self._warnings))) != self._sources:
            self._sources = sources
            self._briefing = Briefing(self._files.copy(), _names_of(listeners), self._warnings.copy())
        return self._briefing


class CodeGuard:
    """Compares a reader with its member. As a finder in `sys.meta_path`, it sees each new import."""

    def __init__(self) -> None:
        self.briefing = Briefing({}, frozenset(), {})
        self._listeners = ReadListeners()
        self._refusal = ""

    def find_spec(self, name: str, *_: object) -> None:
        file, stamp = self.briefing.files.get(name, (b"", ""))
        if file and _stamp_of(file) != stamp:
            self._refusal = f"{os.fsdecode(file)} has changed since the member imported it"
            raise NeedsMember(self._refusal)

    def end_query(self) -> None:
        """Raise `NeedsMember` if the query may have had another outcome in the member."""
        refusal, self._refusal = self._refusal, ""
        if refusal:  # The query may have caught it.
            raise NeedsMember(refusal)
        # A model may only get its listeners when it is first used, so this cannot precede the query.
        expected = self.briefing.listeners
        if expected and (missing := expected - _names_of(self._listeners.code())):
            raise NeedsMember(f"it lacks the listener {min(missing)}, which a method has registered")


def _stamp_of(file: bytes) -> str:
    try:
        status = os.stat(file)
    except OSError:  # The module may be in an archive.
        return ""
    return f"{status.st_ino} {status.st_size} {status.st_mtime_ns}"


def _names_of(listeners: set[object]) -> frozenset[str]:
    return frozenset(
        f"{each.co_qualname} in {each.co_filename!a}" if isinstance(each, CodeType) else ascii(each)
        for each in listeners
    )
