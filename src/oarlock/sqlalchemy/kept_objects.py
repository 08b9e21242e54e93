"""Refuses a commit that would drop the edit of an object which Oarlock has detached.

A program may keep the objects of a query. On any other database they would still belong to their session.
"""

from functools import partial
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from sqlalchemy import Connection, Engine, select
from sqlalchemy.orm import InstanceState, Session
from sqlalchemy.orm.attributes import instance_state

from oarlock.errors import UsageError
from oarlock.sqlalchemy.edits import listen_for_edits
from oarlock.sqlite.commands import RunningCommand, running_command
from oarlock.sqlite.other_databases import DRIVER
from oarlock.sqlite.written_tables import WrittenTables

_detached_from: WeakKeyDictionary[Session, WeakSet[InstanceState[Any]]] = WeakKeyDictionary()
"""The objects that were still alive when their session was closed at the end of a call."""
_detached: WeakSet[InstanceState[Any]] = WeakSet()
"""All objects in `_detached_from`, whichever session they came from."""
_edited_by: WeakKeyDictionary[RunningCommand, set[InstanceState[Any]]] = WeakKeyDictionary()
"""The detached objects that each running command has edited since its last commit."""


def note_detaching(session: Session) -> None:
    """Remember the objects of a session that Oarlock is about to close."""
    if states := [each for each in session.identity_map.all_states() if not each.modified]:
        _detached_from.setdefault(session, WeakSet()).update(states)
        _detached.update(states)
        for mapper in {each.mapper for each in states}:
            listen_for_edits(mapper, _on_edit)


def _on_edit(state: InstanceState[Any], *_: Any) -> None:
    # Any other code may edit such an object for display.
    if (command := running_command()) is not None and state.detached and state in _detached:
        _edited_by.setdefault(command, set()).add(state)


def check_commit(session: Session) -> None:
    """Refuse a commit that omits an edit, or have the command fail unless it stores that in another way."""
    for state in list(_detached_from.get(session, ())):
        if state.detached and state.modified:
            state._expire(state.dict, set())  # Drop the edit, which would otherwise fail every later command.
            raise UsageError(_lost_edit(state))
    if (command := running_command()) is not None:
        for state in _edited_by.pop(command, ()):
            engine = session.get_bind(mapper=state.mapper).engine
            if engine.dialect.driver == DRIVER and (edited := state.obj()) is not None:
                written = command.writer.written
                command.last_checks.append(partial(_check_stored, edited, engine, written))


def _check_stored(edited: object, engine: Engine, written: WrittenTables) -> None:
    """The command may have merged the object, or have edited it to follow a change of its row."""
    if (state := instance_state(edited)).detached:
        with engine.connect() as connection:
            if any(_is_lost(state, key, connection, written) for key in [*state.committed_state]):
                raise UsageError(_lost_edit(state))


def _is_lost(state: InstanceState[Any], key: str, connection: Connection, written: WrittenTables) -> bool:
    """Whether it is certain that the database lacks the new value of an attribute."""
    mapper, history = state.mapper, state.attrs[key].history
    if not history.added:
        return False
    tables: list[Any] = [*mapper.tables]
    if (relationship := mapper.relationships.get(key)) is not None:
        tables += *relationship.mapper.tables, relationship.secondary
    names = {getattr(each, "name", "").lower() for each in tables}
    is_untouched = written.names is not None and names.isdisjoint(each.lower() for each in written.names)
    if relationship is not None:
        return is_untouched
    row = connection.execute(select(getattr(mapper.class_, key)).where(*identity_of(state))).first()
    # A column's type can change a value that was stored, so a mere difference would prove nothing.
    return row is not None and row[0] not in history.added and (is_untouched or row[0] in history.deleted)


def identity_of(state: InstanceState[Any]) -> list[Any]:
    """Return the conditions that select the row of an object."""
    return [
        column == value for column, value in zip(state.mapper.primary_key, state.identity or (), strict=True)
    ]


def _lost_edit(state: InstanceState[Any]) -> str:
    return (
        f"an edit of a {state.class_.__name__} cannot be stored, because an earlier call has loaded "
        "that object: load it again in the command that edits it"
    )
