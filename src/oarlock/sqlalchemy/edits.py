"""`Edits`: tells in constant time whether a session's pending changes are still the same.

A command may call thousands of others before it flushes, so copying the changes would take quadratic time.
No event of a session reports that an attribute has changed. So once a nested command meets pending changes,
the attributes of those models get a listener.
"""

from collections import defaultdict
from collections.abc import Callable
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

from sqlalchemy import event, inspect
from sqlalchemy.orm import InstanceState, Mapper, Session

_EVENTS = ("set", "append", "remove", "modified")
_watched: defaultdict[object, WeakSet[Mapper[Any]]] = defaultdict(WeakSet)
_counted: WeakKeyDictionary[Session, Edits] = WeakKeyDictionary()


class Edits:
    """Counts the changes of attributes in one session, for one call."""

    def __init__(self) -> None:
        self.count = 0

    def summary(self, session: Session) -> tuple[int, ...]:
        """Return numbers that differ after each further change. Without pending changes, there are none."""
        # The public `new`, `dirty` and `deleted` copy these collections.
        sizes = len(session._new), len(session.identity_map._modified), len(session._deleted)
        return (*sizes, self.count) if any(sizes) else ()

    def watch(self, session: Session) -> None:
        if _counted.get(session) is not self:
            for registry in {inspect(type(each)).registry for each in session}:
                for mapper in registry.mappers:
                    listen_for_edits(mapper, _on_edit)
            _counted[session] = self


def listen_for_edits(mapper: Mapper[Any], listener: Callable[..., None]) -> None:
    """Have a listener called with the state of each object of a model that is edited. Idempotent."""
    if mapper not in _watched[listener]:
        for attribute in (*mapper.column_attrs, *mapper.relationships):
            for name in _EVENTS:
                event.listen(mapper.class_manager[attribute.key], name, listener, raw=True)
        _watched[listener].add(mapper)


def _on_edit(state: InstanceState[Any], *_: Any) -> None:
    if (session := state.session) is not None and (edits := _counted.get(session)) is not None:
        edits.count += 1
