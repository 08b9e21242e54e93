"""`Sessions`: ends the ORM's sessions with the call that has used them.

A global session outlives its method. Otherwise, the next command would commit the changes of a failed one, or
compute with the rows of a batch that was never logged. A session can be changed without any statement, so the
listeners are on the class `Session`. They leave the sessions of other databases alone.

The program may keep objects for later calls. In a session that commands use, those expire but stay attached,
so that their edits are stored. A session of queries is closed, so that any thread can read its objects.

There is no listener for `do_orm_execute`, whose mere presence changes how every session runs its queries.
"""

import logging
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple, cast
from weakref import WeakKeyDictionary, WeakSet, ref

from sqlalchemy import Connection, Engine, event, inspect
from sqlalchemy.orm import Session, SessionTransaction

from oarlock.errors import UsageError
from oarlock.machine.encoding.table_models import tables_in
from oarlock.sqlalchemy import kept_objects
from oarlock.sqlalchemy.edits import Edits
from oarlock.sqlite.calls import Call, running_call
from oarlock.sqlite.other_databases import DRIVER
from oarlock.sqlite.statements import examine

_log = logging.getLogger("oarlock.library")

_SHARED = (
    "another call is using this session, or could not close it: give each thread its own, with "
    "`scoped_session`, or open one in each method. An object that a command has kept still uses that "
    "command's session, so cache plain values instead"
)
_MIXED = (
    "a nested command has failed after it changed a session that had uncommitted changes of its caller, and "
    "the two cannot be told apart: commit before you call it, or roll back after its exception"
)


@dataclass
class _Use:
    """What is known about a session since a call first used it."""

    call: Call
    is_borrowed: bool
    """Whether it already had objects, which other code has loaded and may still need."""
    is_ours: bool = False
    is_contested: bool = False
    has_ended: bool = False
    writes: int = 0
    committed_writes: int = 0
    commits: int = 0
    edits: Edits = field(default_factory=Edits)
    spoiled: SessionTransaction | None = None
    """The transaction that has a part of a failed nested command."""

    @property
    def is_spoiled(self) -> bool:
        return self.spoiled is not None and self.spoiled.is_active


class _Mark(NamedTuple):
    """The state of a session before a nested command."""

    writes: int = 0
    commits: int = 0
    pending: tuple[int, ...] = ()
    is_spoiled: bool = False
    transaction: SessionTransaction | None = None


class _Binding(NamedTuple):
    """The engine of a state machine, and the name of its class."""

    label: str
    engine: Engine


_uses: WeakKeyDictionary[Session, _Use] = WeakKeyDictionary()
_session_of: WeakKeyDictionary[Connection, ref[Session]] = WeakKeyDictionary()
_last_served: WeakKeyDictionary[Session, _Binding] = WeakKeyDictionary()
_used_by_commands: WeakSet[Session] = WeakSet()


@dataclass
class Sessions:
    """The sessions of one call. Implements `oarlock.sqlite.calls.Memory`.

    Attributes:
        binding: That of the running state machine, once the method has asked for its engine.
        used_engine: That of the latest session which has used a replicated database.
    """

    uses: WeakKeyDictionary[Session, _Use] = field(default_factory=WeakKeyDictionary)
    binding: _Binding | None = None
    used_engine: Engine | None = None

    def _ours(self) -> list[tuple[Session, _Use]]:
        if not self.uses:  # Most sessions are gone with their method, and iterating over none is slow.
            return []
        held = [(session, use) for session, use in self.uses.items() if _uses.get(session) is use]
        return [(session, use) for session, use in held if _is_ours(session, use)]

    def mark(self) -> dict[Session, _Mark]:
        return {session: _mark(session, use) for session, use in self._ours()}

    def undo(self, mark: object | None) -> None:
        marks = cast("dict[Session, _Mark]", mark or {})
        for session, use in self._ours():
            before, pending = marks.get(session, _Mark()), use.edits.summary(session)
            if not (before.pending or before.is_spoiled):
                if pending or use.writes != before.writes:
                    _discard_changes(session)
            elif (
                before.transaction not in (None, session.get_transaction()) and use.commits == before.commits
            ):
                # The program itself has dropped the caller's changes, as it would on any database.
                _discard_changes(session)
            elif before != _Mark(use.writes, use.commits, pending, False, before.transaction):
                use.spoiled = session.get_nested_transaction() or session.get_transaction() or session.begin()

    def hand_over(self, result: object) -> None:
        for session, _ in self._ours():
            for row in tables_in(result):  # Pydantic would dump an expired row as an empty one.
                if row in session and not inspect(row).expired:
                    session.expunge(row)

    def end(self) -> None:
        self._end_transactions()
        # That has freed the sessions which the program has dropped. Their objects could not be loaded again.
        for session, use in list(self.uses.items()):
            if _uses.get(session) is not use:
                continue
            if _is_ours(session, use):
                if not use.has_ended:
                    continue  # The session stays with this call, so its next user is refused.
                session.expire_all()
            if self.binding and session.bind is self.binding.engine:
                _last_served[session] = self.binding
            del _uses[session]

    def _end_transactions(self) -> None:
        for session, use in self._ours():
            try:
                _end_transaction(session, use)
                use.has_ended = True
            except Exception:
                _log.exception("cannot close a session of SQLAlchemy after its method")


def _sessions_of(call: Call) -> Sessions:
    if call.memory is None:
        call.keep(Sessions())
    return cast(Sessions, call.memory)


def note_engine(label: str, engine: Engine) -> None:
    """Remember the engine of the state machine whose method is running."""
    if (call := running_call()) is not None:
        _sessions_of(call).binding = _Binding(label, engine)


def end_with_call(session: Session) -> None:
    """Have the running call end a session, even if that has only used other databases."""
    if (use := _uses.get(session)) is not None:
        use.is_ours = True


def _end_transaction(session: Session, use: _Use) -> None:
    with suppress(Exception):  # SQLAlchemy can turn an interruption into an error of its own.
        if not (use.is_borrowed or session in _used_by_commands):
            _close(session)
        elif (
            use.writes > use.committed_writes or use.edits.summary(session) or session.in_nested_transaction()
        ):
            session.rollback()
        elif (transaction := session.get_transaction()) is not None:
            transaction.close()  # Unlike a rollback, this expires nothing.
    if session.in_transaction() or use.edits.summary(session):
        _close(session)


def _close(session: Session) -> None:
    kept_objects.note_detaching(session)
    session.reset()  # An option of the session can make `close` final.


def _mark(session: Session, use: _Use) -> _Mark:
    if pending := use.edits.summary(session):
        use.edits.watch(session)
    return _Mark(use.writes, use.commits, pending, use.is_spoiled, session.get_transaction())


def _discard_changes(session: Session) -> None:
    """Unlike a rollback, this keeps what the caller has flushed, and its transaction."""
    for each in list(session.new):
        if each in session:  # It may have left with its parent.
            session.expunge(each)
    session.expire_all()
    session.add_all(list(session.deleted))


def _is_ours(session: Session, use: _Use) -> bool:
    return use.is_ours or _is_our_bind(session.bind)


def _is_our_bind(bind: Engine | Connection | None) -> bool:
    return bind is not None and bind.dialect.driver == DRIVER


def _use_of(session: Session) -> _Use | None:
    """Hand a session to the running call, if there is one. Raises `UsageError` if another call has it."""
    if (call := running_call()) is None:
        return None
    held = _uses.get(session)
    if held is not None and (held.call is call or call.is_inside(held.call)):
        return held
    if held is not None and not held.call.is_over:
        if _is_ours(session, held):
            held.is_contested = True  # The refused method may yet roll the session back.
            raise UsageError(_SHARED)
        return None
    use = _Use(call, is_borrowed=len(session.identity_map) > 0 if held is None else held.is_borrowed)
    use.is_ours = use.is_contested = held is not None and _is_ours(session, held)
    _sessions_of(call).uses[session] = use
    _uses[session] = use
    if use.is_contested:
        raise UsageError(_SHARED)
    return use


def _on_use(session: Session, *_: Any) -> None:
    _use_of(session)


def _on_attach(session: Session, instance: object) -> None:
    if (use := _use_of(session)) is not None and not _is_ours(session, use):
        with suppress(Exception):  # The program may bind the session later.
            use.is_ours = _is_our_bind(session.get_bind(mapper=inspect(type(instance))))


def _on_connect(session: Session, _: SessionTransaction, connection: Connection) -> None:
    if _is_our_bind(connection):
        _session_of[connection] = ref(session)
        if (use := _use_of(session)) is not None:
            use.is_ours = True
            sessions = _sessions_of(use.call)
            sessions.used_engine = connection.engine
            _check_instance(session, connection.engine, sessions.binding)


def _check_instance(session: Session, used: Engine, own: _Binding | None) -> None:
    """Refuse a session that would read the database of another member, or that of an earlier test."""
    if own is not None and used is not own.engine and _last_served.get(session) == (own.label, used):
        raise UsageError(
            f"this session is still bound to another instance of {own.label}, because `configure` only "
            "affects new sessions: begin each method with `session.bind = engine(self)`"
        )


def _on_commit(session: Session) -> None:
    if (use := _use_of(session)) is not None:
        if use.is_contested:
            raise UsageError(_SHARED)
        if use.is_spoiled:
            raise UsageError(_MIXED)
        kept_objects.check_commit(session)


def _on_committed(session: Session) -> None:
    if (use := _uses.get(session)) is not None:
        use.commits += 1
        if not session.in_nested_transaction():
            use.committed_writes = use.writes


def engine_of_call() -> Engine | None:
    """Return the engine through which the sessions of the running call have loaded their rows."""
    call = running_call()
    return None if call is None or call.memory is None else _sessions_of(call).used_engine


def note_statement(connection: Connection, statement: str) -> None:
    """Our dialect reports each statement, because a session's transaction may have begun before the call."""
    reference = _session_of.get(connection)
    session = None if reference is None else reference()
    if session is not None and (use := _use_of(session)) is not None:
        use.is_ours = True
        use.writes += examine(statement).may_write
        if session not in _used_by_commands and connection.connection.can_write:
            _used_by_commands.add(session)


def watch_sessions() -> None:
    """Add the listeners, which do next to nothing outside the methods of a state machine."""
    event.listen(Session, "after_transaction_create", _on_use)
    event.listen(Session, "before_flush", _on_use)
    event.listen(Session, "before_attach", _on_attach)
    event.listen(Session, "after_begin", _on_connect)
    event.listen(Session, "before_commit", _on_commit)
    event.listen(Session, "after_commit", _on_committed)
