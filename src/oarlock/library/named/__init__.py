"""Structures by name, for programs without a class of their own.

`structures` is the state machine of a ready member: batteries of opaque bytes. `handles` has the calls of a
client, which `values` encodes and validates.
"""
