"""`Slotted`: keeps the attributes of a large class fast.

CPython stores at most 29 attributes inside an object. Beyond that, it needs a dictionary lookup for each
access and each method call, which is noticeable in the objects that every command passes through.
"""

from typing import Any


class Slotted(type):
    """A metaclass that declares a slot for each attribute which the class assigns through `self`.

    Instances still accept other attributes, and only those appear in `vars`. A class with a base gets no
    slots of its own.
    """

    def __new__(cls, name: str, bases: tuple[type, ...], namespace: dict[str, Any]) -> Slotted:
        if not bases:
            slots = [each for each in namespace["__static_attributes__"] if each not in namespace]
            namespace["__slots__"] = (*slots, "__dict__", "__weakref__")
        return super().__new__(cls, name, bases, namespace)
