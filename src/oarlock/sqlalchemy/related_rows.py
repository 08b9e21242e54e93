"""Tells the check of a result whether a relationship that is not loaded has any rows to lose."""

from contextlib import ExitStack

from sqlalchemy import literal, select
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.orm import Session
from sqlalchemy.orm.attributes import instance_state

from oarlock.sqlalchemy.kept_objects import identity_of
from oarlock.sqlalchemy.sessions import engine_of_call


def has_related_rows(row: object, name: str) -> bool:
    """Ask the database without loading them. The method has usually closed the row's session by now."""
    state, engine = instance_state(row), engine_of_call()
    if not state.has_identity or (state.session is None and engine is None):
        return False
    attribute = getattr(type(row), name)
    exists = attribute.any() if attribute.property.uselist else attribute.has()
    query = select(literal(1)).select_from(type(row)).where(exists, *identity_of(state))
    with ExitStack() as stack:
        session = state.session or stack.enter_context(Session(engine))
        try:
            return session.scalar(query.execution_options(autoflush=False)) is not None
        except SQLAlchemyError:  # The row may come from another database.
            return False
