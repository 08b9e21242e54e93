"""Structures by name, for programs without a class of their own.

`structures` is the state machine of a ready member: batteries of opaque bytes, whose `schemas` are stored
once. `handles` has the calls of a client, which `values` encodes and validates. `unknown_fields` keeps track
of the values that a client with older classes has read.
"""
