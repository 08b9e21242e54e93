"""Keeps a query from losing its caller's context variables in silence.

`caller` decides what happens to a call. It asks `reads` which variables a query reads, which asks `settings`
whether the query sets them first. `listeners` finds the functions that SQLAlchemy calls during a query,
and `orm_objects` those inside its objects. `holders` finds all variables of the application, for watches.
"""
