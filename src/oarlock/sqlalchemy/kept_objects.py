"""Notices the ORM's objects that a program keeps beyond their call, where they may not do what it expects."""

from __future__ import annotations

import gc
import logging
from functools import lru_cache
from typing import Any
from weakref import WeakKeyDictionary, WeakSet, WeakValueDictionary

from sqlalchemy.orm import InstanceState, Session

from oarlock.errors import UsageError

_log = logging.getLogger("oarlock.library")

_OBJECTS_PER_COMMIT = 100
"""How many objects of other sessions a commit examines on average, so that a large cache slows none down."""

_detached_from: WeakKeyDictionary[Session, WeakSet[InstanceState[Any]]] = WeakKeyDictionary()
"""The objects that were still alive when their session was closed at the end of a call."""
_left_by_success: WeakKeyDictionary[InstanceState[Any], bool] = WeakKeyDictionary()
"""The objects that were left in a session of commands, and whether the first such call had succeeded."""
_examined: WeakSet[type] = WeakSet()
"""The models for which garbage has been collected."""


class _AllDetached:
    """The same objects for all sessions. Unlike a `WeakSet`, this can be listed while other threads add."""

    def __init__(self) -> None:
        self._states: WeakValueDictionary[int, InstanceState[Any]] = WeakValueDictionary()
        self._allowance = 0

    def add(self, states: list[InstanceState[Any]]) -> None:
        self._states.update({id(each): each for each in states})

    def due_for_a_check(self) -> list[InstanceState[Any]]:
        self._allowance += _OBJECTS_PER_COMMIT
        if self._allowance < len(self._states):
            return []
        self._allowance = 0
        return [state for each in self._states.valuerefs() if (state := each()) is not None]


_all_detached = _AllDetached()


@lru_cache(maxsize=256)
def warn_once(text: str) -> None:
    _log.warning("%s", text)


def note_detaching(session: Session) -> None:
    """Remember the objects of a session that Oarlock is about to close."""
    if states := [each for each in session.identity_map.all_states() if not each.modified]:
        _detached_from.setdefault(session, WeakSet()).update(states)
        _all_detached.add(states)


def check_detached(session: Session) -> None:
    """Refuse a commit that would omit an edit, because Oarlock has detached the object from this session."""
    for state in list(_detached_from.get(session, ())):
        if state.detached and state.modified:
            state._expire(state.dict, set())  # Drop the edit, which would otherwise fail every later command.
            raise UsageError(_lost_edit(state))


def warn_of_lost_edits() -> None:
    """Report the edits of objects from other sessions. Another thread may have made one only for display."""
    for state in _all_detached.due_for_a_check():
        if state.modified and state.detached:
            warn_once(f"{_lost_edit(state)}. If you pass it to `merge`, ignore this")


def _lost_edit(state: InstanceState[Any]) -> str:
    return (
        f"an edit of a {state.class_.__name__} cannot be stored, because an earlier call has loaded "
        "that object: load it again in the command that edits it"
    )


def warn_of_expired(session: Session, has_failed: bool) -> None:
    """Report the objects that Oarlock has expired, although the program has turned that off.

    Expiring has broken the cycles between related objects. The arguments of a call and the traceback of a
    failed one keep objects, too, but the former are gone after the next call, and the latter do not count.
    """
    if session.expire_on_commit:
        return
    suspects = []
    for state in session.identity_map.all_states():
        if has_failed:
            _left_by_success.setdefault(state, False)
        elif not _left_by_success.get(state):
            _left_by_success.setdefault(state, True)
        elif state.class_ not in _examined:
            suspects.append(state)
    for state in _surviving_a_collection(suspects):
        warn_once(
            f"a {state.class_.__name__} is kept beyond its command, and expires in spite of "
            "`expire_on_commit=False`. A query that reads it can make commands fail, and SQLModel's "
            "`model_dump` omits its fields: keep plain values instead"
        )


def _surviving_a_collection(states: list[InstanceState[Any]]) -> list[InstanceState[Any]]:
    """A caught exception keeps an object in a cycle, too. Collecting is slow, so each model gets one try."""
    if states:
        _examined.update(each.class_ for each in states)
        gc.collect()
    return [each for each in states if each.obj() is not None]
