"""The types whose values need neither a copy nor a walk."""

ATOMS = frozenset({int, str, bytes, float, bool, type(None)})
"""Immutable types that MessagePack can represent."""
