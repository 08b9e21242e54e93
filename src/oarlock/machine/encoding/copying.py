"""`deep_copy`: copies an item of a battery without running its `__post_init__` again."""

from copy import copy, deepcopy

import msgspec

from oarlock.machine.encoding.graph import attributes, reachable


def deep_copy[T](value: T) -> T:
    """Like `deepcopy`, which calls the constructor of a `Struct`, and so may change or reject its copy."""
    structs = [
        each
        for each in reachable([value])
        if issubclass(type(each), msgspec.Struct) and hasattr(each, "__post_init__")
    ]
    copies = {id(each): copy(each) for each in structs}
    for each in structs:
        for name, field in attributes(each).items():
            if name in each.__struct_fields__:
                msgspec.structs.force_setattr(copies[id(each)], name, deepcopy(field, copies))
            else:
                vars(copies[id(each)])[name] = deepcopy(field, copies)
    return deepcopy(value, copies)
