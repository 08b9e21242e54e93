"""Structures by name, for programs without a class of their own.

`state` is the state machine of a ready member, and `client` has the handles with which programs call it.
"""
