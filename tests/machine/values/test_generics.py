"""The annotations of generic classes."""

import oarlock
from oarlock.machine.direct_calls import original_function
from oarlock.machine.values.generics import hints_of


class Box[T](oarlock.StateMachine):
    @oarlock.command
    def put(self, item: T) -> list[T]:
        return [item]


class Crate(Box[int]):
    pass


def test_an_annotation_that_is_text_sees_the_parameters_of_its_class():
    [parameter] = Box.__type_params__
    for machine in (Box(), Crate()):
        assert hints_of(original_function(Box.put), machine) == {"item": parameter, "return": list[parameter]}
