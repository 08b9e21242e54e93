"""Virtual time: order, jumps in time, cancellation, the end."""

import pytest

from oarlock.sim.engine.world import Livelock, ScheduledCallback
from tests.sim.worlds import new_process, new_world


def never() -> bool:
    return False


def test_callbacks_due_at_the_same_time_run_in_the_order_of_scheduling() -> None:
    world, seen = new_world(), list[str]()
    world.at(2.0, seen.append, "late")
    world.at(1.0, seen.append, "first")
    world.at(1.0, seen.append, "second")
    world.soon(seen.append, "now")
    world.after(1.0, lambda: world.soon(seen.append, "after the others due then"))
    assert not world.run(never, 1.5)
    assert seen == ["now", "first", "second", "after the others due then"]
    assert world.now == 1.5
    world.run(never, 2.0)
    assert seen[-1] == "late"


def test_a_callback_for_the_past_runs_now() -> None:
    world, seen = new_world(), list[float]()
    world.at(5.0, lambda: world.at(1.0, lambda: seen.append(world.now)))
    world.run(never, 10.0)
    assert seen == [5.0]


def test_a_run_ends_at_the_time_when_the_condition_holds() -> None:
    world, seen = new_world(), list[int]()
    for number in range(5):
        world.at(float(number), seen.append, number)
    assert world.run(lambda: len(seen) == 3, 100.0)
    assert world.now == 2.0


def test_halt_ends_the_run_after_the_current_callback() -> None:
    world, seen = new_world(), list[str]()
    world.soon(seen.append, "before")
    world.soon(world.halt)
    world.soon(seen.append, "after")
    assert not world.run(never, 1.0)
    assert seen == ["before"]
    assert world.now == 0.0


def test_an_endless_loop_is_reported_as_stuck() -> None:
    world = new_world()

    def again() -> None:
        world.soon(again)

    again()
    with pytest.raises(Livelock, match="time does not advance"):
        world.run(never, 1.0)


def test_cancelled_callbacks_do_not_run_and_do_not_accumulate() -> None:
    world, seen = new_world(), list[int]()
    kept = world.at(50.0, seen.append, 1)
    for _ in range(1000):
        world.cancel(world.at(100.0, seen.append, 0))
    assert len(world._later) < 200
    world.cancel(soon := world.soon(seen.append, 0))
    world.cancel(soon)
    world.run(never, 200.0)
    assert seen == [1]
    assert isinstance(kept, ScheduledCallback)
    assert not world._later


def test_random_streams_are_independent() -> None:
    world, again = new_world(7), new_world(7)
    world.stream("one").random()
    assert world.stream("two").random() == again.stream("two").random()
    assert world.stream("one").random() != world.stream("two").random()
    assert new_world(8).stream("two").random() != again.stream("two").random()


def test_the_end_of_a_world_ends_its_processes() -> None:
    world = new_world()
    loop = new_process(world)
    seen = list[int]()
    loop.enter(lambda: loop.call_soon(seen.append, 1))
    world.end()
    world.run(never, 1.0)
    assert loop.dead
    assert seen == []
