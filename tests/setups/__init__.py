"""Runs the library's tests and the guides' programs in the setups that the manual recommends.

`setup.py` lists the setups, `replica.py` applies one to each `Replica` that a test creates, `plugin.py`
repeats the tests, and `marks.py` has the exceptions.
"""
