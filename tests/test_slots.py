"""Classes whose attributes are slots."""

import copy
import weakref

from oarlock.slots import Slotted


class Counter(metaclass=Slotted):
    step = 1

    def __init__(self) -> None:
        self.value = 0

    def set_step(self, step: int) -> None:
        self.step, self.was_set = step, True


class Named(Counter):
    def __init__(self) -> None:
        super().__init__()
        self.value, self.name = 5, "oars"


def test_the_attributes_of_all_methods_are_slots_unless_the_class_has_a_default() -> None:
    counter = Counter()
    assert (counter.step, hasattr(counter, "was_set")) == (1, False)
    counter.set_step(2)
    counter.other = "kept"
    assert vars(counter) == {"step": 2, "other": "kept"}
    assert (counter.value, counter.was_set) == (0, True)


def test_an_instance_of_a_subclass_can_be_copied_and_referred_to_weakly() -> None:
    twin = copy.copy(Named())
    assert (twin.value, vars(twin)) == (5, {"name": "oars"})
    assert weakref.ref(twin)() is twin
