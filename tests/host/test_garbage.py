"""A large state is freed in steps."""

from typing import Any

from oarlock.host.garbage import free_some


def test_each_step_frees_only_some_objects_and_what_others_hold_stays_whole() -> None:
    freed: list[None] = []

    class Record:
        def __init__(self, inside: Any = None) -> None:
            self.inside = inside

        def __del__(self) -> None:
            freed.append(None)

    kept = list(range(5000))
    garbage: list[Any] = [Record({"records": {number: Record() for number in range(10_000)}, "kept": kept})]
    garbage.append(garbage[0])
    while garbage:
        before = len(freed)
        free_some(garbage)
        assert len(freed) - before <= 2000
    assert (len(freed), kept) == (10_001, list(range(5000)))
